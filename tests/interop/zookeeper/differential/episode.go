package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

const (
	sessionCount = 4
	batchMax     = 64
)

// session is the same session on the reference and on the candidate.
type session [2]*client

// totals counts what has been compared.
type totals struct{ requests, successes, events, handshakes int }

// episode is a sequence of requests that depends only on its seed. One session at a time sends a
// pipelined batch, so both servers execute the requests in the same order.
type episode struct {
	generator
	totals
	seed      uint64
	servers   [2]*server
	sessions  []session
	timeline  timeline
	closings  map[int64]bool
	isVerbose bool
}

func newEpisode(seed uint64, addresses [2][]string, isVerbose bool) *episode {
	servers := [2]*server{{addresses[0], map[int64]int{}}, {addresses[1], map[int64]int{}}}
	g := generator{Rand: rand.New(rand.NewPCG(seed, 0)), root: fmt.Sprintf("/%d", seed), isAlone: seed%32 == 1}
	return &episode{generator: g, seed: seed, servers: servers, closings: map[int64]bool{}, isVerbose: isVerbose}
}

// run sends at least `count` requests, compares the final trees, and returns the first difference.
func (e *episode) run(count int) error {
	for range sessionCount {
		e.sessions = append(e.sessions, e.newSession())
		if err := e.open(e.sessions[len(e.sessions)-1]); err != nil {
			return err
		}
	}
	if _, err := e.exchange(e.sessions[0], newRequest(opCreate, e.root, []byte{}, openACL, int32(0))); err != nil {
		return err
	}
	// No write may name the root, so that the episode stays inside its subtree.
	e.existing = nil
	for e.requests < count {
		if err := e.step(e.pick(e.sessions...)); err != nil {
			return err
		}
	}
	for _, s := range e.sessions {
		if _, err := e.exchange(s, barrier); err != nil {
			return err
		}
	}
	return e.compareTrees()
}

// barrier is a request whose reply follows the events of all earlier changes.
var barrier = newRequest(opSync, "/")

func login(scheme, secret string) request { return newRequest(opAuth, int32(0), scheme, secret) }

func (e *episode) newSession() session {
	return session{{server: e.servers[0]}, {server: e.servers[1]}}
}

func (e *episode) step(s session) error {
	switch choice := e.IntN(100); {
	case choice < 3:
		// The identity applies to the events that follow it, so the earlier ones are read first.
		return e.sequence(s, barrier, login("digest", e.pick(logins...)))
	case choice < 5:
		return e.reconnect(s)
	case choice < 6:
		return e.misbehave(s)
	case choice < 8:
		return e.replace(s)
	}
	var batch []request
	for range 1 + e.IntN(batchMax) {
		batch = append(batch, e.request())
		// Until a setACL has committed, ZooKeeper checks later writes against the former ACL.
		if batch[len(batch)-1].op == opSetACL {
			break
		}
	}
	return e.pipeline(s, batch)
}

// pipeline sends a batch, and resumes the session if the servers close the connection. It waits
// after a container with an ephemeral flag, which ZooKeeper treats as ephemeral until it commits.
func (e *episode) pipeline(s session, batch []request) error {
	for len(batch) > 0 {
		count := slices.IndexFunc(batch, func(r request) bool { return r.op == opPing })
		if count == 0 {
			// A ping goes alone, because holdfast answers it out of order.
			if err := e.sequence(s, barrier, batch[0]); err != nil {
				return err
			}
			batch = batch[1:]
			continue
		} else if count < 0 {
			count = len(batch)
		}
		if index := slices.IndexFunc(batch[:count], isEphemeralContainer); index >= 0 {
			count = index + 1
		}
		part := append(slices.Clone(batch[:count]), barrier)
		replies, err := e.exchange(s, part...)
		if err != nil {
			return err
		}
		if len(replies) < len(part) {
			return e.handshake(s, func(*credentials) {})
		}
		batch = batch[count:]
	}
	return nil
}

func isEphemeralContainer(r request) bool {
	return r.op == opCreateContainer && (r.fields[3] == int32(1) || r.fields[3] == int32(3))
}

func (e *episode) open(s session) error {
	return e.handshake(s, func(c *credentials) { *c = credentials{password: strings.Repeat("\x00", 16)} })
}

// reconnect resumes a session on a new connection, after other sessions have changed the tree.
func (e *episode) reconnect(s session) error {
	if err := e.sequence(s, barrier); err != nil {
		return err
	}
	s[0].disconnect()
	s[1].disconnect()
	if other := e.pick(e.sessions...); other != s {
		if _, err := e.exchange(other, e.write(), e.write(), e.write(), e.write(), barrier); err != nil {
			return err
		}
	}
	if err := e.handshake(s, func(*credentials) {}); err != nil {
		return err
	}
	_, err := e.exchange(s, e.setWatches(), barrier)
	return err
}

// misbehave does something for which a server closes the connection, and then resumes the session.
func (e *episode) misbehave(s session) error {
	err := e.sequence(s, barrier)
	if err != nil {
		return err
	}
	switch e.IntN(5) {
	case 0:
		err = e.handshake(s, func(c *credentials) { c.password = strings.Repeat("x", 16) })
	case 1:
		err = e.handshake(s, func(c *credentials) { c.seen += 1 << 40 })
	case 2:
		err = e.sequence(s, login("unknown", "a"))
	case 3:
		err = e.sequence(s, newRequest(e.pick[opcode](10, 23, 999, -2)))
	case 4:
		err = e.sendLength(s, e.pick[int32](-1, 1<<21, 1<<30))
	}
	if err != nil {
		return err
	}
	return e.handshake(s, func(*credentials) {})
}

// sendLength sends an invalid packet length, to which both servers must respond by disconnecting.
func (e *episode) sendLength(s session, length int32) error {
	for _, c := range s {
		if err := c.write(encode(nil, 0, length)); err != nil {
			return err
		}
		if _, err := c.read(); !isDisconnect(err) {
			return fmt.Errorf("a packet length of %d did not close the connection: %v", length, err)
		}
	}
	return nil
}

// replace closes a session, tries to resume it, and opens a new one.
func (e *episode) replace(s session) error {
	if err := e.sequence(s, barrier, newRequest(opCloseSession)); err != nil {
		return err
	}
	e.closings[s[0].seen] = true
	if err := e.handshake(s, func(*credentials) {}); err != nil {
		return err
	}
	return e.open(s)
}

// handshake connects to both servers with the session's credentials, as modified by `change`.
func (e *episode) handshake(s session, change func(*credentials)) (err error) {
	var outcomes [2]string
	member := e.IntN(6)
	for side, c := range s {
		with := c.credentials
		change(&with)
		if outcomes[side], err = c.connect(member, with); err != nil {
			return fmt.Errorf("%s: handshake: %w", sideNames[side], err)
		}
	}
	e.handshakes++
	e.trace(s, "handshake", outcomes[0])
	if outcomes[0] != outcomes[1] {
		return differ("different handshake", "handshake", outcomes[0], outcomes[1])
	}
	return nil
}

// sequence sends each request after the reply to the previous one.
func (e *episode) sequence(s session, requests ...request) error {
	for _, r := range requests {
		if _, err := e.exchange(s, r); err != nil {
			return err
		}
	}
	return nil
}

var sideNames = [2]string{"reference", "candidate"}

// exchange sends a batch to both servers, compares their responses, and returns the replies.
func (e *episode) exchange(s session, batch ...request) (replies []*reply, err error) {
	var xids [2][]int32
	var got [2]transcript
	for side, c := range s {
		if xids[side], err = c.send(batch); err != nil {
			return nil, fmt.Errorf("%s: %w", sideNames[side], err)
		}
	}
	for side, c := range s {
		if got[side], err = c.receive(batch, xids[side]); err != nil {
			return nil, fmt.Errorf("%s: %w", sideNames[side], err)
		}
	}
	for index, result := range got[0].replies {
		e.trace(s, batch[index], result)
		e.learn(batch[index], result)
		// The barriers are not random requests.
		if r := batch[index]; r.op != opSync || r.fields[0] != "/" {
			e.requests++
			if result.code == 0 && !result.isAborted {
				e.successes++
			}
		}
	}
	e.trace(s, "events", got[0].events)
	if d := e.timeline.compareReplies(batch, got[0].replies, got[1].replies); d != nil {
		return nil, d
	}
	// Whether a closing session gets the events of its own ephemerals is a race in ZooKeeper.
	if batch[0].op != opCloseSession {
		e.events += len(got[0].events)
		if d := e.timeline.compareEvents(got[0].events, got[1].events, e.closings); d != nil {
			return nil, d
		}
	}
	return got[0].replies, nil
}

func (e *episode) trace(s session, subject, result any) {
	if e.isVerbose {
		fmt.Printf("session %d: %v -> %v\n", slices.Index(e.sessions, s), subject, result)
	}
}

// compareTrees reads every znode as the superuser. These reads are not counted.
func (e *episode) compareTrees() error {
	defer func(before totals) { e.totals = before }(e.totals)
	s := e.newSession()
	e.sessions = append(e.sessions, s)
	if err := e.open(s); err != nil {
		return err
	}
	if err := e.sequence(s, login("digest", superuser)); err != nil {
		return err
	}
	for queue := []string{e.root}; len(queue) > 0; queue = queue[1:] {
		path := queue[0]
		replies, err := e.exchange(s, newRequest(opGetChildren, path, false), newRequest(opGetData, path, false), newRequest(opGetACL, path))
		if err != nil {
			return err
		}
		for _, name := range replies[0].paths {
			queue = append(queue, path+"/"+name)
		}
	}
	return nil
}

// close ends the sessions and deletes the subtree. It handles each server separately, because
// their trees may differ.
func (e *episode) close() error {
	for side, server := range e.servers {
		for _, s := range e.sessions {
			if _, err := s[side].connect(0, s[side].credentials); err != nil {
				return err
			}
			// The session may have ended already.
			_, _ = s[side].call(newRequest(opCloseSession))
			s[side].disconnect()
		}
		if err := server.deleteTree(e.root); err != nil {
			return fmt.Errorf("%s: deleting %s: %w", sideNames[side], e.root, err)
		}
	}
	return nil
}
