package main

import (
	"encoding/base64"
	"fmt"
	"slices"
	"strings"
)

const putJSON = `{"key":"aw==","value":"dg=="}`

func gatewayProtocol() protocol {
	return protocol{
		name: "HTTP",
		put: func() request {
			headers := [][2]string{
				{":method", "POST"}, {":path", "/v3/kv/put"}, {":version", "HTTP/1.1"},
				{"host", "localhost"}, {"content-type", "application/json"}, {"authorization", tokenPlaceholder},
			}
			return request{headers: headers, body: []byte(putJSON)}
		},
		aspects: [][]variation{
			each(":method", "GET", "HEAD", "OPTIONS", "PUT", "DELETE", "PATCH"),
			append(each("content-type", "application/x-www-form-urlencoded", "text/plain", "application/grpc", "application/json; charset=utf-16"),
				header("content-type")),
			gatewayPaths(),
			append(each("host", "127.0.0.1:2379,127.0.0.1:2380", "[::1]:2379", ""), all(header(":version", "HTTP/1.0"), header("host"))),
			each("grpc-timeout", "1H", "99999999u", "123456789S", "+50S", "0S", "0n", "-1S", "5", "S", "5x", "1.5S", "99999999999999999999S", ""),
			gatewayHeaders(),
			gatewayTokens(),
			gatewayBodies(),
		},
		singles:  slices.Concat(gatewaySingles(), integers(), byteStrings(), otherValues(), pages()),
		exchange: exchangeHTTP1,
	}
}

func gatewayPaths() []variation {
	return each(":path", "/v3beta/kv/put", "/v3alpha/kv/put", "/v3/kv/put?a=1", "/v3/kv/put?value=dw==", "/v3/kv/%70ut", "/%763/kv/put",
		"/v3/kv%2Fput", "/v3/kv/put/", "/v3/kv/Put", "/v3/kv/put:verb", "/v3/kv/%2570ut", "/v3/kv/%ff", "/v3/", "/v3//kv/put",
		"//v3/kv/put?a=1", "/v3/./kv/put", "/v3/lease/../kv/put", "http://localhost/v3/kv/put")
}

func gatewayHeaders() []variation {
	return []variation{
		padding("trace-", 1, 20_000),
		padding("trace-", 1, 60_000),
		padding("grpc-metadata-trace-", 1, 20_000),
		// Since Go 1.27, the HTTP server of etcd rejects more than 500 header values.
		padding("trace-", 400, 10),
		header("grpc-metadata-trace-bin", "YQ"),
		header("grpc-metadata-trace", "\xff"),
		header("grpc-metadata-hasleader", "true"),
		header("grpc-metadata-client-api-version", "\xff"),
		header("grpc-metadata-grpc-timeout", "0n"),
		header("grpc-metadata-grpc-encoding", "snappy"),
		header("grpc-encoding", "snappy"),
		header("content-encoding", "gzip"),
		header("accept-encoding", "gzip"),
		header("accept", "application/xml"),
		header("expect", "100-continue"),
		header("te", "trailers"),
	}
}

func gatewayTokens() []variation {
	anonymous := header("authorization")
	return []variation{
		anonymous,
		header("authorization", "forged.1"),
		header("authorization", "Bearer "+tokenPlaceholder),
		header("authorization", "Basic cm9vdDpzZWNyZXQ="),
		header("authorization", tokenPlaceholder, "forged.1"),
		header("authorization", "forged.1", tokenPlaceholder),
		header("grpc-metadata-token", "forged.1"),
		all(anonymous, header("grpc-metadata-token", tokenPlaceholder)),
		all(anonymous, header("grpc-metadata-authorization", tokenPlaceholder)),
		all(header("authorization", "forged.1"), header("grpc-metadata-token", tokenPlaceholder)),
	}
}

func gatewayBodies() (variations []variation) {
	for _, text := range []string{
		"", " \n", "null", "[]", "1", `"a"`, "{", "{}", "\ufeff" + putJSON, " \r\n\t" + putJSON, putJSON + "x", putJSON + putJSON,
		`{"key":"aw==",}`, `{"key":"aw==","key":"aw=="}`, `{"Key":"aw=="}`, `{"\u006bey":"aw=="}`, `{"key":"aw==","value":null}`,
		`{"key":"aw==","prevKv":true}`, `{"key":"aw==","prev_kv":true,"prevKv":true}`, `{"key":"aw==","other":{"a":[1e999,"}"]},"other":1}`,
	} {
		variations = append(variations, jsonBody(text))
	}
	return append(variations, jsonBody("\f"+putJSON).like(ordinary, lenientValues))
}

func gatewaySingles() []variation {
	encode := base64.StdEncoding.EncodeToString
	large := func(valueBytes int) variation {
		return body(fmt.Sprintf("value of %d bytes", valueBytes), fmt.Appendf(nil, `{"key":"aw==","value":"%s"}`, encode(make([]byte, valueBytes))))
	}
	lock := post("lock/lock", fmt.Sprintf(`{"name":"%s","lease":%d}`, encode([]byte(heldLock)), waitingLease))
	form := header("content-type", "application/x-www-form-urlencoded")
	return []variation{
		ordinary,
		header("transfer-encoding", "chunked"),
		header("origin", "http://localhost").gives(403, "7", noBrowsers),
		header("host").like(ordinary, lenientHeaders),
		header("host", "a b").like(ordinary, lenientHeaders),
		header("grpc-metadata-trace-bin", "!").like(ordinary, lenientHeaders),
		all(form, header("x-http-method-override", "GET")).like(ordinary, lenientHeaders),
		all(header("authorization"), header("token", tokenPlaceholder)).like(ordinary, plainToken),
		header("authorization", "").like(header("authorization"), plainToken),
		padding("trace-", 1, 500_000).gives(431, "", headerLimit),
		large(1_000_000), large(1_800_000), large(2_500_000),
		all(lock, header("grpc-timeout", "200m")),
		all(post("watch", `{"create_request":{"key":"aw=="}}`), header("grpc-timeout", "2S")),
		all(post("watch", `{"create_request":{"key":"aw=="}}`), header("grpc-timeout", "5x")),
		post("lease/keepalive", `{"ID":1} {"ID":2}`),
		post("lease/keepalive", `{"ID":1} null {"ID":2}`).gives(200, "3", streamErrors),
		post("lease/keepalive", ""),
		post("lease/keepalive", `{"ID":true}`).gives(400, "3", streamErrors),
		post("lease/keepalive", `{"ID":1} {"ID":true}`).gives(200, "3", streamErrors),
		post("kv/lease/timetolive", `{"ID":1}`),
	}
}

// integers varies an int64, which the response repeats.
func integers() (variations []variation) {
	id := func(text string) variation { return post("lease/timetolive", `{"ID":`+text+`}`) }
	for _, text := range []string{
		"1", "-1", "-0", "1.0", "1.5", "1e3", "1E+3", "100e-2", "1e-1", "0e999", "0.0e-999", "1e17", "1e19", "1e400", "1e-400", "1.5e1", "0.001e3",
		"1.0000000000000000001", "9007199254740993.0", "9223372036854775807", "9223372036854775808", "-9223372036854775808",
		"-9223372036854775809", "9.223372036854775807e18", "1e99999999999", "0x10", "1_000", "NaN", "Infinity", "-", "1e", "true",
	} {
		variations = append(variations, id(text), id(`"`+text+`"`))
	}
	for _, text := range []string{"null", `"null"`, "[1]", "{}", `""`, `" 1"`, `"1 "`, `"\u0031"`, "+1", "01", ".5e1", "1."} {
		variations = append(variations, id(text))
	}
	for _, pair := range [][2]string{{`"+1"`, "1"}, {`"01"`, "1"}, {`".5e1"`, "5"}, {`"1."`, "1"}, {"10.50e1", "105"}, {"0.00000000000000000000001e23", "1"}} {
		variations = append(variations, id(pair[0]).like(id(pair[1]), lenientValues))
	}
	return variations
}

func byteStrings() (variations []variation) {
	value := func(text string) variation { return jsonBody(`{"key":"aw==","value":` + text + `}`) }
	for _, text := range []string{
		`""`, `"YQ"`, `"YR=="`, `"YR"`, `"YWJ="`, `"Y"`, `"YWJjZ"`, `"+/8="`, `"-_8="`, `"-_9"`, `"+_8="`, `"\/\/8="`, `"YQ==YQ=="`, `"Y Q=="`, `"YWJj\r\n\r\nYQ=="`,
		`"é"`, "1", "true", `["YQ=="]`,
	} {
		variations = append(variations, value(text))
	}
	for _, text := range []string{`"YQ="`, `"YQ==="`, `"YQ==\n"`} {
		variations = append(variations, value(text).like(value(`"YQ=="`), lenientValues))
	}
	return variations
}

func otherValues() (variations []variation) {
	for _, field := range []string{
		`"sort_order":"DESCEND"`, `"sort_order":"descend"`, `"sort_order":2`, `"sort_order":2.0`, `"sort_order":"2"`, `"sort_order":9`,
		`"sort_order":-1`, `"sort_order":2147483648`, `"sort_order":true`, `"sort_order":null`, `"count_only":"true"`, `"count_only":1`,
		`"count_only":null`, `"other":` + strings.Repeat("[", 500) + strings.Repeat("]", 500),
	} {
		variations = append(variations, post("kv/range", `{"key":"aw==",`+field+`}`))
	}
	for _, text := range []string{
		`{"success":null}`, `{"success":[null]}`, `{"success":{}}`, `{"success":[{}]}`, `{"success":[{"requestPut":` + putJSON + `}]}`,
		`{"success":[{"request_range":null,"request_put":` + putJSON + `}]}`, `{"success":[{"request_range":{},"request_put":{}}]}`,
		`{"compare":[{"key":"aw==","target":"CREATE","createRevision":0e0}]}`, `{"compare":[{"key":"aw==","version":0,"lease":0}]}`,
	} {
		variations = append(variations, post("kv/txn", text))
	}
	for _, name := range []string{`"\u00e9"`, `"\ud83d\ude00"`, `"\ud800"`, "\"\xff\"", "\"\t\"", "1"} {
		variations = append(variations, post("auth/role/get", `{"role":`+name+`}`))
	}
	variations = append(variations, jsonBody(`{"key":"aw==","value":"dg==","other":"\ud800"}`).like(ordinary, lenientValues))
	for _, id := range []string{"18446744073709551615", "1.8446744073709551615e19", "18446744073709551616", "-1", "-0"} {
		variations = append(variations, post("maintenance/alarm", `{"memberID":`+id+`}`))
	}
	return variations
}

// pages varies the routes outside the gateway.
func pages() (variations []variation) {
	page := func(method, path string) variation {
		return all(header(":method", method), header(":path", path), body("no body", nil))
	}
	for _, path := range []string{
		"/", "/version", "/version/", "/%76ersion", "/health", "/health/", "//health", "/health?serializable=%74rue", "/livez?verbose", "/livez?%76erbose",
		"/livez/", "/readyz?verbose&exclude=non%5Flearner&exclude=other", "/readyz/non_learner", "/readyz%2Fnon_learner", "/readyz/./non_learner",
		"/metrics", "/metrics?a=1", "/%6detrics", "/v2/keys",
	} {
		variations = append(variations, page("GET", path))
	}
	for _, path := range []string{"/", "/version", "/health", "/livez", "/metrics"} {
		variations = append(variations, page("POST", path), page("DELETE", path), page("OPTIONS", path))
	}
	for _, path := range []string{"/version", "/health", "/readyz"} {
		variations = append(variations, page("HEAD", path).gives(200, "", headProbes))
	}
	return append(variations, page("HEAD", "/"), page("HEAD", "/metrics"), page("OPTIONS", "*"))
}

func post(method, text string) variation {
	return all(header(":path", "/v3/"+method), jsonBody(text))
}

func jsonBody(text string) variation {
	return body(fmt.Sprintf("body %.100q", text), []byte(text))
}
