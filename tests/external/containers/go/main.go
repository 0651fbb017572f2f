// Command start is Go's module, as ../modules.py describes.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"

	"github.com/testcontainers/testcontainers-go/modules/kafka"
)

func serve(ctx context.Context, image string) error {
	container, err := kafka.Run(ctx, image)
	if err != nil {
		return err
	}
	brokers, err := container.Brokers(ctx)
	if err != nil {
		return err
	}
	fmt.Println("kafka", brokers[0])
	if _, err := io.ReadAll(os.Stdin); err != nil {
		return err
	}
	return container.Terminate(ctx)
}

func main() {
	if err := serve(context.Background(), os.Args[1]); err != nil {
		log.Fatal(err)
	}
}
