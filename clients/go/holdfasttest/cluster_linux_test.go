package holdfasttest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

func TestMain(m *testing.M) {
	if os.Getenv("HOLDFAST") == "" {
		os.Setenv("HOLDFAST", "../../../target/debug/holdfast")
	}
	if os.Getenv("ABANDON_CLUSTER") != "" {
		cluster, err := Start(context.Background(), Options{})
		if err != nil {
			panic(err)
		}
		fmt.Print(awaitBanner(cluster))
		os.Exit(0)
	}
	m.Run()
}

var bannerEnd = regexp.MustCompile(`Data and logs: (\S+) (?s:.*)node 1 is PID (\d+)`)

func awaitBanner(c *Cluster) string {
	for !bannerEnd.MatchString(c.Output()) {
		time.Sleep(10 * time.Millisecond)
	}
	return c.Output()
}

// remains returns the data directory or the first node's process, if either exists.
func remains(banner string) string {
	match := bannerEnd.FindStringSubmatch(banner)
	for _, path := range []string{match[1], filepath.Join("/proc", match[2])} {
		if _, err := os.Stat(path); err == nil {
			return path
		}
	}
	return ""
}

func TestClusterServesUntilItIsClosed(t *testing.T) {
	t.Parallel()
	cluster := New(t, Options{Nodes: 3})
	if _, err := cluster.Client(t).Get(t.Context(), "key"); err != nil || len(cluster.Endpoints) != 3 {
		t.Errorf("the endpoints are %v: %v", cluster.Endpoints, err)
	}
	banner := awaitBanner(cluster)
	if remains(banner) == "" {
		t.Fatal("the running cluster is not found")
	}
	if err := cluster.Close(); err != nil || remains(banner) != "" {
		t.Errorf("%q remains: %v", remains(banner), err)
	}
}

func TestClusterStopsWithTheTestProcess(t *testing.T) {
	t.Parallel()
	child := exec.Command(os.Args[0])
	child.Env = append(os.Environ(), "ABANDON_CLUSTER=1")
	banner, err := child.Output()
	if err != nil {
		t.Fatal(err)
	}
	for deadline := time.Now().Add(time.Minute); remains(string(banner)) != ""; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("%s remains", remains(string(banner)))
		}
	}
}

func TestFailureToStartSaysWhy(t *testing.T) {
	t.Parallel()
	if _, err := Start(t.Context(), Options{Binary: "no-such-holdfast"}); !errors.Is(err, exec.ErrNotFound) {
		t.Errorf("a missing program gives %v", err)
	}
	if _, err := Start(t.Context(), Options{Nodes: 99}); err == nil || !strings.Contains(err.Error(), "invalid value '99'") {
		t.Errorf("too many nodes give %v", err)
	}
}
