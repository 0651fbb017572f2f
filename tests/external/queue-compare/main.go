// Runs `just bench queue`, and the same two loads on other queues. Each system runs alone, on an empty directory
// below the current one. Prints medians, and fails unless duramen leads in batches and reaches its own targets.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"slices"
	"syscall"
)

const (
	batchedMin = 100_000
	singleMin  = 4_000
)

type result struct {
	Batched float64 `json:"messages_per_second"`
	Single  float64 `json:"cycles_per_second"`
}

func main() {
	binary := flag.String("duramen", "duramen", "the program to measure")
	driver := flag.String("bench", "bench", "the program of benches/node, which makes the load for duramen")
	rounds := flag.Int("rounds", 3, "runs of each system, interleaved")
	flag.Parse()
	log.SetFlags(0)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	systems := []struct {
		name    string
		measure func(*site) (result, error)
	}{
		{"duramen", func(s *site) (result, error) { return duramen(s, *driver, *binary) }},
		{"RabbitMQ", rabbitMQ},
		{"NATS", jetStream},
		{"Redis", redisStreams},
	}
	batched, single := make([][]float64, len(systems)), make([][]float64, len(systems))
	for round := range max(*rounds, 1) {
		for i, system := range systems {
			log.Printf("round %d: %s", round+1, system.name)
			measured, err := onNewSite(ctx, system.measure)
			if err != nil {
				log.Fatalf("%s: %v", system.name, err)
			}
			log.Printf("  %.0f in batches, %.0f one by one", measured.Batched, measured.Single)
			batched[i], single[i] = append(batched[i], measured.Batched), append(single[i], measured.Single)
		}
	}
	holds := median(batched[0]) >= batchedMin && median(single[0]) >= singleMin
	fmt.Printf("%-10s %12s %12s\n", "messages/s", "in batches", "one by one")
	for i, system := range systems {
		fmt.Printf("%-10s %12.0f %12.0f\n", system.name, median(batched[i]), median(single[i]))
		holds = holds && median(batched[0]) >= median(batched[i])
	}
	if !holds {
		log.Fatalf("duramen must lead in batches with at least %d, and reach %d one by one", batchedMin, singleMin)
	}
}

func duramen(s *site, driver, binary string) (measured result, err error) {
	bench := s.command(driver, "queue", "--program", binary, "--json", "--waiting=0",
		fmt.Sprint("--queues=", queues), fmt.Sprint("--batch=", batch), fmt.Sprint("--messages=", messages),
		fmt.Sprint("--connections=", connections), fmt.Sprint("--seconds=", singleFor.Seconds()),
		fmt.Sprint("--size=", len(payload)))
	output, err := bench.Output()
	if err == nil {
		err = json.Unmarshal(output, &measured)
	}
	return measured, err
}

func median(values []float64) float64 {
	return slices.Sorted(slices.Values(values))[len(values)/2]
}
