package holdfast_test

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"holdfast.invalid/holdfast"
)

// A secureNode requires TLS, and has the user "app" with a password.
type secureNode struct {
	t         *testing.T
	dir, addr string
}

func startSecureNode(t *testing.T) secureNode {
	// No other process uses this loopback address, so its ports stay free.
	host := fmt.Sprintf("127.203.%d.%d", os.Getpid()/250%250, 1+os.Getpid()%250)
	n := secureNode{t, t.TempDir(), net.JoinHostPort(host, "7400")}
	n.cli("cert", "ca")
	n.cli("cert", "node", host)
	n.cli("cert", "user", "admin")
	node := exec.Command(os.Getenv("HOLDFAST"), "serve", "--id=1", "--data=data", "--slot-bytes=8MiB", "--listen="+n.addr,
		"--peers=1="+host+":7410", "--tls-ca=ca.crt", "--tls-cert="+host+".crt", "--tls-key="+host+".key")
	node.Dir, node.SysProcAttr = n.dir, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	// Linux sends that signal when the starting thread ends, so the test keeps its thread.
	runtime.LockOSThread()
	check(node.Start())
	t.Cleanup(func() {
		check(node.Process.Kill())
		_ = node.Wait()
		runtime.UnlockOSThread()
	})
	// The call waits for the node to start.
	must(n.connect(holdfast.Config{}, "admin").Add(t.Context(), "started", 1))
	n.cli("user", "add", "app", "--role=admin", "--new-password-file="+n.write("password", "correct horse\n"))
	return n
}

func (n secureNode) cli(args ...string) string {
	cmd := exec.Command(os.Getenv("HOLDFAST"), args...)
	cmd.Dir, cmd.Stderr = n.dir, n.t.Output()
	cmd.Env = []string{"HOLDFAST_ENDPOINTS=" + n.addr, "HOLDFAST_TIMEOUT=60s", "HOLDFAST_CACERT=ca.crt", "HOLDFAST_CERT=admin.crt", "HOLDFAST_KEY=admin.key"}
	return strings.TrimSpace(string(must(cmd.Output())))
}

func (n secureNode) write(name, text string) string {
	path := filepath.Join(n.dir, name)
	check(os.WriteFile(path, []byte(text), 0o600))
	return path
}

// connect returns a client that trusts the node, with the certificate of a user unless that is
// empty.
func (n secureNode) connect(config holdfast.Config, user string) *holdfast.Client {
	var cert, key string
	if user != "" {
		cert, key = filepath.Join(n.dir, user+".crt"), filepath.Join(n.dir, user+".key")
	}
	config.Endpoints, config.Timeout = []string{n.addr}, time.Minute
	config.TLS = must(holdfast.LoadTLS(filepath.Join(n.dir, "ca.crt"), cert, key))
	client := must(holdfast.New(config))
	n.t.Cleanup(func() { client.Close() })
	return client
}

func TestOnlyValidCredentialsAreAdmitted(t *testing.T) {
	t.Parallel()
	n := startSecureNode(t)
	put := func(client *holdfast.Client) error {
		_, err := client.Put(t.Context(), "key", nil)
		return err
	}
	check(put(n.connect(holdfast.Config{User: "app", Password: "correct horse"}, "")))
	check(put(n.connect(holdfast.Config{User: "app", PasswordFile: filepath.Join(n.dir, "password")}, "")))
	fails(t, put(n.connect(holdfast.Config{}, "")), holdfast.ErrUnauthenticated)

	rotated := n.connect(holdfast.Config{TokenFile: n.write("token", "outdated")}, "")
	fails(t, put(rotated), holdfast.ErrUnauthenticated)
	n.write("token", n.cli("user", "token", "app")+"\r\n")
	check(put(rotated))

	plaintext := must(holdfast.New(holdfast.Config{Endpoints: []string{n.addr}}))
	defer plaintext.Close()
	fails(t, put(plaintext), holdfast.ErrUnauthenticated)
	fails(t, put(n.connect(holdfast.Config{User: "app", Password: "wrong"}, "")), holdfast.ErrUnauthenticated)

	other := secureNode{t, t.TempDir(), n.addr}
	other.cli("cert", "ca")
	fails(t, put(other.connect(holdfast.Config{User: "app", Password: "correct horse"}, "")), holdfast.ErrUnauthenticated)
}
