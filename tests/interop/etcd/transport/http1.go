package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"
)

// exchangeHTTP1 writes a request as it is on a new connection. It follows no redirect.
func exchangeHTTP1(address string, r request) answer {
	connection, err := net.Dial("tcp", address)
	if err != nil {
		return answer{code: err.Error()}
	}
	defer connection.Close()
	_ = connection.SetDeadline(time.Now().Add(answerTimeout))
	// A server may answer and close before it has read everything, so only the read reports errors.
	go func() { _, _ = connection.Write(encodeHTTP1(r)) }()
	reader, sent := bufio.NewReader(connection), &http.Request{Method: r.get(":method")}
	response, err := http.ReadResponse(reader, sent)
	for err == nil && response.StatusCode == http.StatusContinue {
		response, err = http.ReadResponse(reader, sent)
	}
	var content []byte
	if err == nil {
		content, err = io.ReadAll(response.Body)
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return answer{code: "no answer"}
	} else if err != nil {
		return answer{code: "aborted", message: err.Error()}
	}
	return httpAnswer(response, content)
}

func encodeHTTP1(r request) []byte {
	out := fmt.Appendf(nil, "%s %s %s\r\n", r.get(":method"), r.get(":path"), r.get(":version"))
	for _, h := range r.headers {
		if !strings.HasPrefix(h[0], ":") {
			out = fmt.Appendf(out, "%s: %s\r\n", h[0], h[1])
		}
	}
	if r.get("transfer-encoding") != "chunked" {
		return fmt.Appendf(out, "content-length: %d\r\n\r\n%s", len(r.body), r.body)
	}
	out = append(out, "\r\n"...)
	for chunk := range slices.Chunk(r.body, 7) {
		out = fmt.Appendf(out, "%x\r\n%s\r\n", len(chunk), chunk)
	}
	return append(out, "0\r\n\r\n"...)
}

func httpAnswer(response *http.Response, content []byte) answer {
	a := answer{status: response.StatusCode}
	for _, name := range []string{"Location", "WWW-Authenticate"} {
		if value := response.Header.Get(name); value != "" {
			a.headers += name + ": " + value
		}
	}
	contentType := response.Header.Get("Content-Type")
	switch {
	case contentType == "application/json":
		a.readJSON(content)
	case a.status != http.StatusOK:
		a.message = string(content)
	case strings.Contains(contentType, "version=0.0.4"):
		a.body = fmt.Sprintf("metrics: %t", bytes.Contains(content, []byte("etcd_server_has_leader 1")))
	default:
		// etcd runs its health checks in random order.
		a.body = strings.Join(slices.Sorted(strings.Lines(string(content))), "")
	}
	return a
}

// readJSON records the objects of a body without their response headers, and the status of an error.
func (a *answer) readJSON(content []byte) {
	for decoder := json.NewDecoder(bytes.NewReader(content)); decoder.More(); {
		var object map[string]any
		if err := decoder.Decode(&object); err != nil {
			a.body += "malformed JSON"
			return
		}
		for _, wrapper := range []string{"result", "error"} {
			if inner, ok := object[wrapper].(map[string]any); ok {
				a.body, object = a.body+wrapper+":", inner
			}
		}
		if code, ok := object["code"]; ok {
			a.code, a.message = fmt.Sprint(code), fmt.Sprint(object["message"])
			continue
		}
		maskHeaders(object)
		a.body += fmt.Sprint(object)
	}
}

// maskHeaders replaces every response header, because IDs and revisions differ between the servers.
func maskHeaders(value any) {
	switch value := value.(type) {
	case []any:
		for _, element := range value {
			maskHeaders(element)
		}
	case map[string]any:
		for name, field := range value {
			if name == "header" {
				value[name] = "set"
			}
			maskHeaders(field)
		}
	}
}
