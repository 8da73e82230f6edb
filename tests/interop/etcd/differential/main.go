// The differential test sends the same random requests to etcd and to a candidate server, and
// compares replies, errors, revisions and watch events.
//
// The requests are divided into episodes. Each episode has its own seed and starts both servers
// empty, so a difference is reproduced by replaying one episode. compare.go lists what is
// normalized before the comparison.
package main

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
)

var (
	referenceProgram = flag.String("reference", "", "path of etcd")
	candidateProgram = flag.String("candidate", "", "path of the server to test, which takes etcd's flags")
	firstSeed        = flag.Uint64("seed", 1, "seed of the first episode")
	requests         = flag.Int("requests", 1_000_000, "total number of requests")
	episodeRequests  = flag.Int("episode", 2500, "number of requests in an episode")
	workers          = flag.Int("workers", 4, "number of concurrent episodes")
	keepGoing        = flag.Bool("keep-going", false, "continue after a difference, and group differences by kind")
	verbose          = flag.Bool("verbose", false, "print every request and etcd's reply")
)

// difference is one disagreement between the servers.
type difference struct {
	// kind is equal for differences that probably have the same cause.
	kind string
	// report shows the request and both replies, and how to replay them.
	report string
}

// results distributes seeds to the workers and collects what they find.
type results struct {
	sync.Mutex
	nextSeed uint64
	// planned counts the requests of finished and running episodes, sent those of finished ones.
	planned, sent, events int
	counts, known         map[string]int
}

func (r *results) claim() (seed uint64, count int) {
	r.Lock()
	defer r.Unlock()
	if len(r.counts) > 0 && !*keepGoing {
		return 0, 0
	}
	count = max(0, min(*episodeRequests, *requests-r.planned))
	r.planned += count
	r.nextSeed++
	return r.nextSeed - 1, count
}

func (r *results) add(e *episode, count int) {
	r.Lock()
	defer r.Unlock()
	r.sent += e.sent
	if len(e.differences) == 0 {
		// If the episode ended early, later ones send its remaining requests.
		r.planned -= max(0, count-e.sent)
	}
	r.events += e.events
	for _, kind := range e.known {
		r.known[kind]++
	}
	for _, found := range e.differences {
		if r.counts[found.kind] == 0 {
			fmt.Printf("difference: %s\n%s\n", found.kind, found.report)
		}
		r.counts[found.kind]++
	}
	fmt.Printf("seed %d: %d requests, %d differences\n", e.seed, e.sent, len(e.differences))
}

func main() {
	flag.Parse()
	if *referenceProgram == "" || *candidateProgram == "" {
		flag.Usage()
		os.Exit(2)
	}
	all := &results{nextSeed: *firstSeed, counts: map[string]int{}, known: map[string]int{}}
	var running sync.WaitGroup
	for range *workers {
		running.Go(func() {
			for seed, count := all.claim(); count > 0; seed, count = all.claim() {
				all.add(runEpisode(seed, count), count)
			}
		})
	}
	running.Wait()

	known := 0
	for _, kind := range slices.Sorted(maps.Keys(all.known)) {
		fmt.Printf("%d times, as documented: %s\n", all.known[kind], kind)
		known += all.known[kind]
	}
	for _, kind := range slices.Sorted(maps.Keys(all.counts)) {
		fmt.Printf("%d times: %s\n", all.counts[kind], kind)
	}
	fmt.Printf("result: %d requests, %d watch events, %d documented differences, %d other kinds of difference\n",
		all.sent, all.events, known, len(all.counts))
	if len(all.counts) > 0 {
		os.Exit(1)
	}
}
