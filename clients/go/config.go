package holdfast

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// DefaultTimeout is the default of [Config.Timeout]. It lets calls outlast a failover on slow
// disks.
const DefaultTimeout = 30 * time.Second

const labelBytesMax = 255

// Config configures a [Client]. Only Endpoints is required.
type Config struct {
	// Endpoints are addresses of nodes, as host:port. One is enough to discover the others, but
	// several let the client start while a node is down.
	Endpoints []string
	// Timeout limits a call, including its retries, if its context has no deadline. It can be up to
	// 2% longer.
	Timeout time.Duration
	// ReadFromEndpoints sends reads and watches only to Endpoints, which may be followers or
	// learners, instead of to the leader.
	ReadFromEndpoints bool

	// TLS enables TLS 1.3. A client certificate in it authenticates the client. See [LoadTLS].
	TLS *tls.Config
	// User logs in with Password, or with the first line of PasswordFile.
	User, Password, PasswordFile string
	// Token, or the first line of TokenFile, is a user's token or a JWT.
	//
	// The client rereads PasswordFile and TokenFile for each connection, so they can be rotated.
	// Without TLS, it sends a secret only to localhost or a loopback address.
	Token, TokenFile string

	// Name identifies the client to operators, and is the default label of its sessions. It has at
	// most 255 bytes.
	Name string
	// Logger receives a warning for each lost session, and debug messages about connections. The
	// default discards them.
	Logger *slog.Logger
	// Dial opens connections. It receives host names unresolved, and so chooses among their
	// addresses. The default uses a [net.Dialer], and avoids the addresses that do not respond.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
}

// LoadTLS returns a TLS configuration that trusts the certificates in the PEM file caFile. Unless
// certFile and keyFile are empty, it presents that certificate, and reloads it for each connection.
func LoadTLS(caFile, certFile, keyFile string) (*tls.Config, error) {
	authorities, err := os.ReadFile(caFile)
	if err != nil {
		return nil, configError(err)
	}
	config := &tls.Config{MinVersion: tls.VersionTLS13, RootCAs: x509.NewCertPool()}
	if !config.RootCAs.AppendCertsFromPEM(authorities) {
		return nil, configError(fmt.Errorf("%s has no PEM certificate", caFile))
	}
	if certFile == "" && keyFile == "" {
		return config, nil
	}
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		certificate, err := tls.LoadX509KeyPair(certFile, keyFile)
		if err != nil {
			return nil, fmt.Errorf("cannot load the certificate %q with the key %q: %w", certFile, keyFile, err)
		}
		return &certificate, nil
	}
	if _, err := config.GetClientCertificate(nil); err != nil {
		return nil, configError(err)
	}
	return config, nil
}

func configError(err error) *Error {
	return &Error{Code: ErrBadRequest, Certainty: NotDone, Message: "invalid configuration: " + err.Error(), cause: err}
}

func (c Config) withDefaults() Config {
	c.Endpoints = slices.Compact(slices.Sorted(slices.Values(c.Endpoints)))
	c.Timeout = cmp.Or(c.Timeout, DefaultTimeout)
	c.Name = cmp.Or(c.Name, "holdfast-go")
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	return c
}

func (c *Config) validate() error {
	for _, endpoint := range c.Endpoints {
		host, port, _ := net.SplitHostPort(endpoint)
		if number, err := strconv.ParseUint(port, 10, 16); err != nil || number == 0 || host == "" {
			return fmt.Errorf("the endpoint %q is not host:port", endpoint)
		}
	}
	secrets := slices.DeleteFunc([]string{c.Password, c.PasswordFile, c.Token, c.TokenFile}, func(s string) bool { return s == "" })
	switch hasPassword := c.Password != "" || c.PasswordFile != ""; {
	case len(c.Endpoints) == 0:
		return errors.New("no endpoints; name at least one node as host:port")
	case c.Timeout < 0:
		return fmt.Errorf("the timeout %v is negative", c.Timeout)
	case len(c.Name) > labelBytesMax || !utf8.ValidString(c.Name):
		return fmt.Errorf("the name must be UTF-8 of at most %d bytes", labelBytesMax)
	case len(secrets) > 1:
		return errors.New("set only one of Password, PasswordFile, Token and TokenFile")
	case hasPassword != (c.User != ""):
		return errors.New("set User together with Password or PasswordFile")
	}
	_, err := c.login()
	return err
}

// A login is a user with a password, a token without a user, or neither.
type login struct{ user, secret string }

func (c *Config) login() (l login, err error) {
	l = login{c.User, c.Password + c.Token}
	if path := c.PasswordFile + c.TokenFile; path != "" {
		l.secret, err = readSecret(path)
	}
	if c.TokenFile != "" {
		l.secret = strings.TrimSpace(l.secret)
	}
	return l, err
}

// readSecret returns the first line of a file.
func readSecret(path string) (string, error) {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return "", fmt.Errorf("%s is not a regular file, so it cannot be reread", path)
	}
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()
	data, err := io.ReadAll(io.LimitReader(file, handshakeBytesMax))
	if err != nil {
		return "", err
	}
	line, _, _ := strings.Cut(string(data), "\n")
	switch secret := strings.TrimPrefix(strings.TrimRight(line, "\r"), "\ufeff"); {
	case len(line) == handshakeBytesMax:
		return "", fmt.Errorf("the first line of %s exceeds the handshake's limit of %d bytes", path, handshakeBytesMax)
	case !utf8.ValidString(secret) || slices.Contains(data, 0):
		// UTF-16 is often valid UTF-8, and its zero bytes may all follow the first newline byte.
		return "", fmt.Errorf("%s is not UTF-8 text; if it is UTF-16, save it as UTF-8", path)
	case secret == "":
		return "", fmt.Errorf("the first line of %s is empty", path)
	default:
		return secret, nil
	}
}
