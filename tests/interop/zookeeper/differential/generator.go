package main

import (
	"crypto/sha1"
	"encoding/base64"
	"math/rand/v2"
	"slices"
	"strings"
)

const (
	allPermissions int32 = 31
	// A TTL that does not expire during a test.
	longTTLMs int64 = 1 << 36
	// The superuser of both servers.
	superuser = "super:test"
)

var (
	openACL = []aclEntry{{allPermissions, "world", "anyone"}}
	logins  = []string{"ann:one", "ann:two", "bob:one"}
	names   = []string{"a", "b", "c", "a-", "é"}
	// Appended to a valid path, each of these makes it invalid.
	invalidSuffixes = []string{"/", "//a", "/.", "/..", "/./a", "/a\x00", "/a\x01", "/\u007f", "/\uf000", "/\ufff0"}
	invalidACLs     = []aclEntry{
		{1, "world", "other"}, {1, "unknown", "a"}, {1, "digest", "ann"}, {1, "digest", "a:b:c"},
		{1, "ip", "localhost"}, {1, "ip", "10.0.0.0/33"}, {1, "ip", "256.0.0.1"}, {1, "", ""},
	}
)

// generator produces random requests for the subtree at `root`. It learns from the reference's
// replies which znodes exist, so that most requests succeed.
type generator struct {
	*rand.Rand
	root     string
	existing []string
	// isAlone is true if no other episode runs, so that the tree's root can be read and watched.
	isAlone bool
}

func (g *generator) pick[T any](choices ...T) T { return choices[g.IntN(len(choices))] }

func (g *generator) percent(chance int) bool { return g.IntN(100) < chance }

func (g *generator) learn(r request, result *reply) {
	switch r.op {
	case opCreate, opCreate2, opCreateContainer, opCreateTTL, opMulti:
		g.existing = append(g.existing, result.paths...)
	case opDelete, opExists, opGetData, opSetData:
		if result.code == codeNoNode || r.op == opDelete && result.code == 0 {
			g.existing = slices.DeleteFunc(g.existing, func(path string) bool { return path == r.fields[0] })
		}
	}
}

// child returns a path whose parent probably exists.
func (g *generator) child() string {
	parent := g.root
	if len(g.existing) > 0 && g.percent(70) {
		parent = g.pick(g.existing...)
	}
	if strings.Count(parent, "/") > 3 {
		parent = g.root
	}
	return parent + "/" + g.pick(names...)
}

// path returns a path below the root, or an invalid path.
func (g *generator) path() string {
	switch {
	case g.percent(2):
		return g.pick(g.child()+g.pick(invalidSuffixes...), "a", "a/b")
	case len(g.existing) > 0 && g.percent(75):
		return g.pick(g.existing...)
	}
	return g.child()
}

func (g *generator) readPath() string {
	if g.percent(10) {
		if g.isAlone && g.percent(30) {
			return "/"
		}
		return g.pick(g.root, g.root, g.root, g.root, "/zookeeper", "/zookeeper/quota")
	}
	return g.path()
}

func (g *generator) readPaths() (paths []string) {
	for range g.IntN(4) {
		paths = append(paths, g.readPath())
	}
	return paths
}

func (g *generator) data() []byte {
	if g.percent(8) {
		return g.pick(nil, []byte{})
	}
	data := make([]byte, 1+g.IntN(12))
	if g.percent(1) {
		data = make([]byte, g.IntN(6000))
	}
	for index := range data {
		data[index] = byte('a' + g.IntN(26))
	}
	return data
}

func (g *generator) version() int32 {
	return g.pick[int32](-1, -1, -1, -1, -1, -1, -1, 0, 0, 1, 2, -2)
}

func digest(login string) string {
	name, _, _ := strings.Cut(login, ":")
	hash := sha1.Sum([]byte(login))
	return name + ":" + base64.StdEncoding.EncodeToString(hash[:])
}

func (g *generator) acl() (acl []aclEntry) {
	if g.percent(70) {
		return openACL
	}
	for range g.pick(0, 1, 1, 2, 2, 2, 3, 3, 4, 4) {
		permissions := g.pick(allPermissions, g.Int32N(allPermissions+1))
		acl = append(acl, g.pick(
			aclEntry{permissions, "world", "anyone"},
			aclEntry{permissions, "digest", digest(g.pick(logins...))},
			aclEntry{permissions, "ip", g.pick("127.0.0.1", "127.0.0.0/8", "10.0.0.1", "10.0.0.0/8")},
			aclEntry{permissions, g.pick("auth", "auth", "sasl", "x509"), "CN=ann"},
		))
	}
	if g.percent(5) {
		acl = append(acl, g.pick(invalidACLs...))
	}
	return acl
}

func (g *generator) create() request {
	path, op, flags := g.child(), g.pick(opCreate, opCreate2), g.pick[int32](0, 0, 0, 0, 0, 1, 1, 2, 3)
	if g.percent(8) {
		path = g.path()
	}
	switch g.IntN(10) {
	case 0:
		op, flags = opCreateContainer, 4
	case 1:
		op, flags = opCreateTTL, g.pick[int32](5, 5, 6)
	}
	r := newRequest(op, path, g.data(), g.acl(), flags)
	if op == opCreateTTL {
		ttlMs := longTTLMs
		if g.percent(5) {
			ttlMs = g.pick[int64](0, -1, 1<<40)
		}
		r.fields = append(r.fields, ttlMs)
	}
	return r
}

func (g *generator) write() request {
	switch choice := g.IntN(100); {
	case choice < 35:
		return g.create()
	case choice < 70:
		return newRequest(opDelete, g.path(), g.version())
	}
	return newRequest(opSetData, g.path(), g.data(), g.version())
}

// multi returns a transaction. Its operations often name the same znode.
func (g *generator) multi() request {
	operations := make([]request, g.pick(0, 1, 2, 2, 2, 3, 3, 4, 6))
	for index := range operations {
		operations[index] = g.write()
		if g.percent(15) {
			operations[index] = newRequest(opCheck, g.readPath(), g.version())
		} else if index > 0 && operations[index-1].op != opCheck && g.percent(35) {
			operations[index].fields[0] = operations[index-1].fields[0].(string) + g.pick("", "", "/a")
		}
	}
	return newRequest(opMulti, operations)
}

func (g *generator) multiRead() request {
	operations := make([]request, g.IntN(5))
	for index := range operations {
		operations[index] = newRequest(g.pick(opGetData, opGetChildren), g.readPath(), false)
	}
	return newRequest(opMultiRead, operations)
}

func (g *generator) setWatches() request {
	if g.percent(30) {
		return newRequest(opSetWatches, lastSeen{}, g.readPaths(), g.readPaths(), g.readPaths())
	}
	return newRequest(opSetWatches2, lastSeen{}, g.readPaths(), g.readPaths(), g.readPaths(), g.readPaths(), g.readPaths())
}

// request returns a request that leaves the connection open.
func (g *generator) request() request {
	r := g.wellFormed()
	if len(r.fields) > 0 && g.IntN(300) == 0 {
		r.cut = 1 + g.IntN(8)
	}
	return r
}

func (g *generator) wellFormed() request {
	switch choice := g.IntN(100); {
	case choice < 1:
		r := g.create()
		// ZooKeeper 3.9.4 exits after a createTTL that has neither a TTL flag nor a TTL.
		if r.op != opCreateTTL || r.fields[4] != int64(-1) {
			r.fields[3] = g.Int32N(9) - 1
		}
		return r
	case choice < 38:
		return g.write()
	case choice < 47:
		return g.multi()
	case choice < 50:
		return newRequest(opSetACL, g.path(), g.acl(), g.version())
	case choice < 79:
		return newRequest(g.pick(opExists, opGetData, opGetChildren, opGetChildren2), g.readPath(), g.percent(50))
	case choice < 82:
		return g.multiRead()
	case choice < 90:
		return newRequest(g.pick(opGetACL, opGetACL, opCountChildren, opGetEphemerals, opSync), g.readPath())
	case choice < 93:
		return newRequest(opAddWatch, g.readPath(), g.Int32N(2))
	case choice < 99:
		return newRequest(g.pick(opCheckWatches, opRemoveWatches), g.readPath(), 1+g.Int32N(5))
	}
	return newRequest(g.pick(opWhoAmI, opPing))
}
