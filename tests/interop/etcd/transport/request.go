package main

import (
	"fmt"
	"slices"
	"strings"
)

// tokenPlaceholder stands for the token of the server that receives the request.
const tokenPlaceholder = "$TOKEN"

// The documented differences.
const (
	lenientValues  = "the gateway accepts more spellings of JSON values"
	lenientHeaders = "headers that do not affect the call are not validated"
	plainToken     = "the gateway also reads the header Token, and ignores an empty token"
	headProbes     = "the health routes answer HEAD"
	noBrowsers     = "the gateway rejects requests from web pages"
	streamErrors   = "the gateway reports malformed JSON in a stream"
	malformedHTTP2 = "a request that HTTP/2 defines as malformed is reset"
	plainHTTP2     = "the HTTP routes are also served over HTTP/2 without TLS"
	versionFirst   = "the client API version is checked first"
	headerLimit    = "headers have a lower size limit"
)

// request is a gRPC call or an HTTP/1.1 request. Its header names are in lower case, and the method and
// the path are the headers ":method" and ":path".
type request struct {
	headers [][2]string
	body    []byte
	// isOpen says that the client does not end the stream after the body.
	isOpen bool
}

// change modifies a request.
type change func(*request)

// variation is one way in which a request departs from an ordinary put.
type variation struct {
	name       string
	apply      change
	difference *difference
}

// difference is an entry of "Differences from etcd" in docs/etcd.md. One of its functions is set.
type difference struct {
	reason string
	// equivalent makes the request to which etcd gives the candidate's answer.
	equivalent change
	// allows returns whether the candidate's answer to a request is the documented one.
	allows func(request, answer) bool
}

// protocol is a way to reach a server, with its variations.
type protocol struct {
	name string
	// put returns the ordinary request.
	put func() request
	// aspects are groups of variations. A combination takes at most one variation from each group.
	aspects [][]variation
	// singles are the variations that are never combined.
	singles  []variation
	exchange func(address string, r request) answer
}

// answer is what a client can observe of a request.
type answer struct {
	status int
	// code is the gRPC status, or why none arrived.
	code string
	// message is compared only if it is one of etcd's own, because clients match those. The other texts
	// come from Go's libraries.
	message string
	// headers are the response headers that change what a client does.
	headers string
	body    string
	// stored lists the keys that the request has written, with their values.
	stored string
}

func (a answer) matches(other answer) bool {
	if !strings.HasPrefix(a.message, "etcdserver:") && !strings.HasPrefix(other.message, "etcdserver:") {
		other.message = a.message
	}
	return a == other
}

func (a answer) String() string {
	return fmt.Sprintf("HTTP %d, code %q %.200q, headers [%s], body %.200q, stored [%.60s]", a.status, a.code, a.message, a.headers, a.body, a.stored)
}

// build returns the ordinary request with some variations.
func (p protocol) build(variations []variation) request {
	r := p.put()
	for _, v := range variations {
		v.apply(&r)
	}
	return r
}

func (p protocol) describe(variations ...variation) string {
	var names []string
	for _, v := range variations {
		names = append(names, v.name)
	}
	return p.name + ": " + strings.Join(names, " + ")
}

// like documents that the candidate treats the variation as etcd treats another one.
func (v variation) like(other variation, reason string) variation {
	v.difference = &difference{reason: reason, equivalent: other.apply}
	return v
}

// gives documents that the candidate answers with an HTTP status and a gRPC code, and stores nothing.
func (v variation) gives(status int, code, reason string) variation {
	allows := func(_ request, a answer) bool { return a.status == status && a.code == code && a.stored == "" }
	v.difference = &difference{reason: reason, allows: allows}
	return v
}

// ordinary changes nothing.
var ordinary = variation{name: "ordinary", apply: func(*request) {}}

// all applies several variations as one.
func all(parts ...variation) variation {
	var names []string
	for _, part := range parts {
		names = append(names, part.name)
	}
	return variation{name: strings.Join(names, ", "), apply: func(r *request) {
		for _, part := range parts {
			part.apply(r)
		}
	}}
}

// header gives a header these values. Without values, it removes the header.
func header(name string, values ...string) variation {
	return variation{name: fmt.Sprintf("%s %.70q", name, values), apply: func(r *request) { r.set(name, values...) }}
}

// each returns one variation for each value of a header.
func each(name string, values ...string) (variations []variation) {
	for _, value := range values {
		variations = append(variations, header(name, value))
	}
	return variations
}

// padding adds headers that the server does not know.
func padding(prefix string, count, bytes int) variation {
	return variation{name: fmt.Sprintf("%d headers of %d bytes", count, bytes), apply: func(r *request) {
		for i := range count {
			r.headers = append(r.headers, [2]string{fmt.Sprintf("%s%d", prefix, i), strings.Repeat("x", bytes)})
		}
	}}
}

func (r *request) get(name string) string {
	if i := slices.IndexFunc(r.headers, func(h [2]string) bool { return h[0] == name }); i >= 0 {
		return r.headers[i][1]
	}
	return ""
}

func (r *request) set(name string, values ...string) {
	r.headers = slices.DeleteFunc(r.headers, func(h [2]string) bool { return h[0] == name })
	for _, value := range values {
		// HTTP/2 requires the pseudo-headers first.
		position := len(r.headers)
		if strings.HasPrefix(name, ":") {
			position = 0
		}
		r.headers = slices.Insert(r.headers, position, [2]string{name, value})
	}
}
