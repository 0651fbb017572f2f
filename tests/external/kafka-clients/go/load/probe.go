package main

import (
	"fmt"
	"os"
	"slices"
	"time"
)

const (
	probeInterval = 10 * time.Millisecond
	stallMillis   = 50
)

// A probe only sleeps, writes one block and syncs it. If it stalls together with the load, the whole disk or machine
// was slow. Otherwise the cause is in the broker or the client.
type probe struct {
	syncs  result
	sleeps result
}

func (p *probe) run(start time.Time) {
	file, err := os.CreateTemp(*probeDir, "probe")
	must(err)
	defer os.Remove(file.Name())
	defer file.Close()
	for _, r := range []*result{&p.syncs, &p.sleeps} {
		r.start = start
		r.longest = make([]int64, int(4*duration.Seconds()))
	}
	for time.Since(start) < *duration {
		due := time.Now().Add(probeInterval)
		time.Sleep(probeInterval)
		p.sleeps.time(due)
		since := time.Now()
		_, err := file.WriteAt(noise[:4096], 0)
		must(err)
		must(file.Sync())
		p.syncs.time(since)
	}
}

// Prints each quarter of a second in which the load stalled, with the probe's longest times around it.
func (p *probe) report(load *result) {
	for quarter, millis := range load.longest {
		if millis <= stallMillis {
			continue
		}
		first := max(quarter-1, 0)
		end := min(quarter+2, len(load.longest))
		at := load.start.Add(time.Duration(quarter) * time.Second / 4)
		fmt.Fprintf(os.Stderr, "stall at %s: records %d ms, probe's sync %d ms, probe's wakeup %d ms late\n",
			at.UTC().Format("15:04:05.00"), millis, slices.Max(p.syncs.longest[first:end]), slices.Max(p.sleeps.longest[first:end]))
	}
}
