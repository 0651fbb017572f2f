// Prints the addresses that Go's own resolver finds for a name. usage: lookup NAME
package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"strings"
)

func main() {
	resolver := net.Resolver{PreferGo: true}
	addresses, err := resolver.LookupHost(context.Background(), os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(strings.Join(addresses, "\n"))
}
