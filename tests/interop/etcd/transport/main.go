// The transport test sends unusual gRPC and HTTP requests to etcd and to a candidate server, and
// compares the answers and the effects on the store.
//
// The differential test varies messages. This test varies what surrounds them: methods, paths,
// headers, framing, compression and the spelling of JSON values. It sends every variation alone, and
// then random combinations, which show the order of the checks. It does so with and without
// authentication.
package main

import (
	"flag"
	"fmt"
	"log"
	"maps"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
)

var (
	referenceProgram = flag.String("reference", "", "path of etcd")
	candidateProgram = flag.String("candidate", "", "path of the server to test, which takes etcd's flags")
	seed             = flag.Uint64("seed", 1, "seed of the combinations")
	combinations     = flag.Int("combinations", 2000, "number of random combinations")
	only             = flag.String("only", "", "send only the requests whose names match this regular expression")
	verbose          = flag.Bool("verbose", false, "print every request and etcd's answer")
)

// comparison sends requests to both servers, and counts the results.
type comparison struct {
	reference, candidate *server
	selected             *regexp.Regexp
	sent, differences    int
	// documented counts the occurrences of each documented difference.
	documented map[string]int
	// differing has the variations that differ alone, so that combinations do not report them again.
	differing map[string]bool
}

func main() {
	flag.Parse()
	if *referenceProgram == "" || *candidateProgram == "" {
		flag.Usage()
		os.Exit(2)
	}
	c := &comparison{selected: regexp.MustCompile(*only), documented: map[string]int{}, differing: map[string]bool{}}
	if err := c.run(); err != nil {
		log.Fatal(err)
	}
	documented := 0
	for _, reason := range slices.Sorted(maps.Keys(c.documented)) {
		fmt.Printf("%d times, as documented: %s\n", c.documented[reason], reason)
		documented += c.documented[reason]
	}
	fmt.Printf("result: %d unusual requests, %d documented differences, %d others\n", c.sent, documented, c.differences)
	if c.differences > 0 {
		os.Exit(1)
	}
}

func (c *comparison) run() (err error) {
	if c.reference, err = startServer(*referenceProgram); err != nil {
		return fmt.Errorf("etcd: %w", err)
	}
	defer c.reference.close()
	if c.candidate, err = startServer(*candidateProgram); err != nil {
		return fmt.Errorf("candidate: %w", err)
	}
	defer c.candidate.close()

	random := rand.New(rand.NewPCG(*seed, 0))
	if err := c.compareAll(random); err != nil {
		return err
	}
	for _, s := range []*server{c.reference, c.candidate} {
		if err := s.enableAuth(); err != nil {
			return err
		}
	}
	return c.compareAll(random)
}

func (c *comparison) compareAll(random *rand.Rand) error {
	for _, p := range []protocol{grpcProtocol(), gatewayProtocol()} {
		for _, v := range slices.Concat(slices.Concat(p.aspects...), p.singles) {
			if err := c.compare(p, v); err != nil {
				return err
			}
		}
		for range *combinations / 4 {
			var chosen []variation
			// The aspects keep their order, because a later one may wrap what an earlier one has set.
			for _, i := range slices.Sorted(slices.Values(random.Perm(len(p.aspects))[:2+random.IntN(2)])) {
				if v := p.aspects[i][random.IntN(len(p.aspects[i]))]; !c.differing[p.describe(v)] {
					chosen = append(chosen, v)
				}
			}
			if err := c.compare(p, chosen...); err != nil {
				return err
			}
		}
	}
	return nil
}

// compare sends one request to both servers. It fails only if a server no longer works.
func (c *comparison) compare(p protocol, variations ...variation) error {
	name := p.describe(variations...)
	if !c.selected.MatchString(name) || c.differing[name] {
		return nil
	}
	c.sent++
	want, err := c.reference.send(p, variations)
	if err != nil {
		return fmt.Errorf("etcd, after %s: %w", name, err)
	}
	got, err := c.candidate.send(p, variations)
	if err != nil {
		return fmt.Errorf("candidate, after %s: %w\n%s", name, err, c.candidate.cluster.Logs())
	}
	if *verbose {
		fmt.Printf("%s\n    %s\n", name, want)
	}
	if want.matches(got) {
		return nil
	}
	if reason, err := c.explain(p, variations, got); err != nil {
		return err
	} else if reason != "" {
		c.documented[reason]++
		return nil
	}
	c.differences++
	c.differing[name] = true
	fmt.Printf("difference: %s (authentication: %t)\n  etcd:      %s\n  candidate: %s\n", name, c.reference.token != "", want, got)
	return nil
}

// explain returns the documented difference that leads to the candidate's answer, or "". A difference
// excuses only the answer that it predicts.
func (c *comparison) explain(p protocol, variations []variation, got answer) (string, error) {
	reason, equivalents := "", slices.Clone(variations)
	for i, v := range variations {
		switch {
		case v.difference == nil:
		case v.difference.equivalent != nil:
			reason, equivalents[i].apply = v.difference.reason, v.difference.equivalent
		case v.difference.allows(p.build(variations), got):
			return v.difference.reason, nil
		}
	}
	if reason == "" {
		return "", nil
	}
	want, err := c.reference.send(p, equivalents)
	if err != nil || !want.matches(got) {
		return "", err
	}
	return reason, nil
}
