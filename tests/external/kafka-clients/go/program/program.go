// Package program is what the programs of Go's clients share: ../../programs.py says what they read and print.
package program

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
)

// User signs in by SCRAM, over TLS without a client certificate.
type User struct {
	Mechanism, Name, Password string
	TLS                       *tls.Config
}

// UserOfEnvironment is nil if the program is not to sign in.
func UserOfEnvironment() *User {
	mechanism, isSet := os.LookupEnv("SASL_MECHANISM")
	if !isSet {
		return nil
	}
	ca, err := os.ReadFile(os.Getenv("SASL_CA"))
	if err != nil {
		log.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	return &User{mechanism, os.Getenv("SASL_USER"), os.Getenv("SASL_PASSWORD"), &tls.Config{RootCAs: roots}}
}

// Number ends the program if the word is none.
func Number(word string) int64 {
	number, err := strconv.ParseInt(word, 10, 64)
	if err != nil {
		log.Fatal(err)
	}
	return number
}

// Print prints a record for the command read.
func Print(partition int32, offset int64, key, value []byte) {
	if value == nil {
		value = []byte("NULL")
	}
	fmt.Printf("%d %d %s %s\n", partition, offset, key, value)
}

// Obey does the steps of the command transact, and prints their outcomes.
func Obey(do func(step string, words []string) error) error {
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		words := strings.Fields(lines.Text())
		if err := do(words[0], words[1:]); err != nil {
			fmt.Printf("%q\n", err)
		} else {
			fmt.Println("ok")
		}
	}
	return lines.Err()
}
