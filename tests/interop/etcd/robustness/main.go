// The robustness driver runs the traffic of etcd's robustness packages against a three-member
// cluster while it kills, pauses and partitions members. It then applies their three checks
// (linearizability, watches and stale reads), and checks that no lease expired early.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
	"golang.org/x/time/rate"

	"holdfast/interop/etcd/cluster"
)

const (
	runTimeout        = 2 * time.Minute
	validationTimeout = 2 * time.Minute
	// successesMin is the number of successful requests below which a run proves too little.
	successesMin = 50
	// attemptsMax limits how often a seed runs while its check is inconclusive.
	attemptsMax = 3
)

// errInconclusive reports that the search for a linearization has timed out. Its cost grows
// exponentially with the number of requests without a reply.
var errInconclusive = errors.New("the linearizability check timed out")

var (
	program         = flag.String("program", "", "path of the server to test, which takes etcd's flags")
	firstSeed       = flag.Uint64("seed", 1, "seed of the first run; it selects the traffic and the faults")
	runs            = flag.Int("runs", 200, "number of runs")
	workers         = flag.Int("workers", 2, "number of concurrent runs")
	reportDirectory = flag.String("reports", ".", "directory for the diagram of a history that is not linearizable")
)

var workloads = []struct {
	name    string
	traffic traffic.Traffic
}{
	{"EtcdPutDeleteLease", traffic.EtcdPutDeleteLease},
	{"Kubernetes", traffic.Kubernetes},
	{"EtcdPut", traffic.EtcdPut},
	{"KubernetesCreateDelete", traffic.KubernetesCreateDelete},
}

// main prints one line per run in the format of `go test -v`.
func main() {
	flag.Parse()
	seeds := make(chan uint64)
	failures := make(chan error, *runs)
	var running sync.WaitGroup
	for range *workers {
		running.Go(func() {
			for seed := range seeds {
				workload := workloads[seed%uint64(len(workloads))]
				fault := faults[seed/uint64(len(workloads))%uint64(len(faults))]
				name := fmt.Sprintf("seed-%d-%s-%s", seed, workload.name, fault.name)
				summary, err := run(seed, workload.traffic, fault)
				for attempt := 1; errors.Is(err, errInconclusive) && attempt < attemptsMax; attempt++ {
					fmt.Printf("repeating %s: %v\n", name, err)
					summary, err = run(seed, workload.traffic, fault)
				}
				if err != nil {
					fmt.Printf("--- FAIL: %s (%s)\n%v\n", name, summary, err)
					failures <- err
				} else {
					fmt.Printf("--- PASS: %s (%s)\n", name, summary)
				}
			}
		})
	}
	for i := range uint64(*runs) {
		seeds <- *firstSeed + i
	}
	close(seeds)
	running.Wait()
	if len(failures) > 0 {
		os.Exit(1)
	}
}

func run(seed uint64, workload traffic.Traffic, fault fault) (summary string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), runTimeout)
	defer cancel()
	flags := []string{"--watch-progress-notify-interval=100ms"}
	members, err := cluster.Start(cluster.Options{Program: *program, Size: 3, Flags: flags, Proxied: true})
	if err != nil {
		return "not started", err
	}
	defer members.Close()
	observer, err := clientv3.New(clientv3.Config{Endpoints: members.Endpoints(), Logger: zap.NewNop()})
	if err != nil {
		return "not started", err
	}
	defer observer.Close()

	s := &scenario{seed: seed, members: members, observer: observer, workload: workload, history: newHistory()}
	reports, err := s.play(ctx, func() error {
		return injectFaults(ctx, rand.New(rand.NewPCG(seed, 0)), members, observer, fault)
	})
	if err != nil {
		return "not finished", fmt.Errorf("%w\n%s", err, members.Logs())
	}
	members.Close()
	return s.validate(reports)
}

// scenario is the traffic of one run.
type scenario struct {
	seed    uint64
	members *cluster.Cluster
	// observer sends the requests that are not part of the recorded traffic.
	observer *clientv3.Client
	workload traffic.Traffic
	history  *history
	leases   leaseChecker
}

// play runs the traffic until `disturb` returns, and waits until all members have caught up.
func (s *scenario) play(ctx context.Context, disturb func() error) ([]report.ClientReport, error) {
	endpoints := s.members.Endpoints()
	clients := client.NewSet(identity.NewIDProvider(), time.Now())
	defer clients.Close()
	if err := traffic.CheckEmptyDatabaseAtStart(ctx, zap.NewNop(), endpoints, clients); err != nil {
		return nil, err
	}
	for _, endpoint := range endpoints {
		if err := s.history.follow(ctx, endpoint); err != nil {
			return nil, err
		}
	}
	lastRevision, watched := make(chan int64, 1), make(chan error, 1)
	defer close(lastRevision)
	go func() {
		watched <- client.CollectClusterWatchEvents(ctx, client.CollectClusterWatchEventsParam{
			Lg: zap.NewNop(), Endpoints: endpoints, MaxRevisionChan: lastRevision, ClientSet: clients,
		})
	}()

	var running sync.WaitGroup
	finish := make(chan struct{})
	err := s.startTraffic(ctx, &running, clients, finish)
	if err == nil {
		err = disturb()
	}
	close(finish)
	running.Wait()
	if err != nil {
		return nil, err
	}
	revision, err := writeLast(ctx, clients, endpoints)
	if err != nil {
		return nil, err
	}
	lastRevision <- revision
	if err := errors.Join(<-watched, s.history.waitFor(ctx, revision)); err != nil {
		return nil, err
	}
	return clients.Reports(), nil
}

func (s *scenario) startTraffic(ctx context.Context, running *sync.WaitGroup, clients *client.ClientSet, finish <-chan struct{}) error {
	endpoints, profile := s.members.Endpoints(), traffic.KeyValueMedium
	limiter := rate.NewLimiter(rate.Limit(profile.MaximalQPS), int(profile.MaximalQPS))
	keys, objects := traffic.NewKeyStore(10, "key"), traffic.NewKubernetesStorage()
	compactor, err := clients.NewClient(endpoints)
	if err != nil {
		return err
	}
	running.Go(func() { s.history.compactRepeatedly(ctx, compactor, finish) })
	for range leaseHolders {
		running.Go(func() { s.leases.holdLeases(ctx, s.observer, finish) })
	}
	return errors.Join(
		traffic.SimulateKeyValueTraffic(ctx, running, &profile, endpoints, clients, s.workload, traffic.RunTrafficLoopParam{
			QPSLimiter:                         limiter,
			IDs:                                clients.IdentityProvider(),
			LeaseIDStorage:                     identity.NewLeaseIDStorage(),
			NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(profile.MaxNonUniqueRequestConcurrency),
			KeyStore:                           keys,
			Storage:                            objects,
			Finish:                             finish,
		}),
		traffic.SimulateWatchTraffic(ctx, running, &traffic.WatchDefault, endpoints, clients, s.workload, traffic.RunWatchLoopParam{
			Config: traffic.WatchDefault, QPSLimiter: limiter, KeyStore: keys, Storage: objects, Finish: finish, Logger: zap.NewNop(),
		}),
	)
}

// writeLast repeats a put until it succeeds. The checks need a history that ends with a success.
func writeLast(ctx context.Context, clients *client.ClientSet, endpoints []string) (revision int64, err error) {
	writer, err := clients.NewClient(endpoints)
	if err != nil {
		return 0, err
	}
	for attempt := 0; ctx.Err() == nil; attempt++ {
		time.Sleep(time.Second)
		if response, err := writer.Put(ctx, "last", fmt.Sprint(attempt)); err == nil {
			return response.Header.Revision, nil
		}
	}
	return 0, errors.New("the cluster accepts no write after the faults")
}

func (s *scenario) validate(reports []report.ClientReport) (summary string, err error) {
	requests := traffic.CalculateStats(reports, 0, runTimeout)
	watches := traffic.CalculateWatchStats(reports, 0, runTimeout)
	summary = fmt.Sprintf("%d requests succeeded, %d failed, %d watch events, %d lease checks",
		requests.Successes, requests.Failures, watches.Events, s.leases.checks)
	if requests.Successes < successesMin {
		return summary, errors.New("too few requests succeeded")
	}
	logger := zap.NewExample(zap.IncreaseLevel(zap.ErrorLevel))
	result, explanation, err := s.history.check(logger, validate.Config{ExpectRevisionUnique: s.workload.ExpectUniqueRevision()}, reports)
	if err != nil {
		return summary, err
	}
	summary += explanation
	if result.Linearization.Status == validate.Failure {
		path := filepath.Join(*reportDirectory, fmt.Sprintf("seed-%d.html", s.seed))
		return summary, errors.Join(result.Error(), fmt.Errorf("see %s", path), result.Linearization.Visualize(logger, path))
	}
	if status := result.Linearization.Status; s.leases.violation == nil && (status == validate.Timeout || status == validate.DeadlineExceeded) {
		return summary, errInconclusive
	}
	if result.Error() == nil && (result.Watch.Status != validate.Success || result.Serializable.Status != validate.Success) {
		return summary, errors.New("the checks of watches and stale reads were skipped")
	}
	return summary, errors.Join(result.Error(), s.leases.violation)
}
