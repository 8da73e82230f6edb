package main

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

const putPath = "/etcdserverpb.KV/Put"

func grpcProtocol() protocol {
	return protocol{
		name: "gRPC",
		put: func() request {
			headers := [][2]string{
				{":method", "POST"}, {":scheme", "http"}, {":path", putPath}, {":authority", "localhost"},
				{"content-type", "application/grpc"}, {"te", "trailers"}, {"token", tokenPlaceholder},
			}
			return request{headers: headers, body: framed(0, putMessage(1))}
		},
		aspects: [][]variation{
			each(":method", "GET", "HEAD", "OPTIONS", "PUT", "post"),
			grpcContentTypes(),
			each(":path", putPath+"?a=1", putPath+"/", "/"+putPath, "/etcdserverpb.KV/%50ut", "/etcdserverpb.KV/put", "/other.KV/Put", "/Put"),
			grpcAuthorities(),
			grpcTimeouts(),
			grpcMetadata(),
			grpcTokens(),
			grpcMessages(),
			grpcEncodings(),
		},
		singles:  grpcSingles(),
		exchange: exchangeHTTP2,
	}
}

func grpcContentTypes() []variation {
	others := append(each("content-type", "Application/GRPC", "application/json", ""), header("content-type"))
	for i := range others {
		others[i].difference = &difference{reason: plainHTTP2, allows: func(r request, a answer) bool {
			return r.get(":path") != putPath && a.status != 0 && a.code == "" && a.stored == ""
		}}
	}
	return slices.Concat(
		each("content-type", "application/grpc+proto", "application/grpc+json", "application/grpc+", "application/grpc;charset=utf-8",
			"application/grpc-web", "application/grpcx"),
		[]variation{header("content-type", "text/plain", "application/grpc")},
		others)
}

// grpcAuthorities has what Go clients before 3.5.1 and gRPC's C core send for several endpoints and for Unix sockets.
func grpcAuthorities() []variation {
	return append(
		each(":authority", "#initially=[127.0.0.1:2379;127.0.0.1:2380]", "127.0.0.1:2379,127.0.0.1:2380", "127.0.0.1:2379%2C127.0.0.1:2380",
			"[::1]:2379,[::1]:2380", "/run/etcd.sock", "user@localhost", "a b", "é", ""),
		header(":authority").like(ordinary, lenientHeaders),
		all(header(":authority"), header("host", "localhost")),
		header("host", "other"),
		header("host", "a", "b").like(ordinary, lenientHeaders))
}

func grpcTimeouts() []variation {
	return each("grpc-timeout", "1H", "99999999H", "00000060S", "99999999u", "0n", "0S", "5", "S", "5x", "5s", "-1S", "+50S", "1.5S", "123456789S", "")
}

func grpcMetadata() []variation {
	return []variation{
		padding("trace-", 1, 20_000),
		padding("trace-", 1, 60_000),
		padding("trace-", 500, 10),
		header("trace-bin", "YQ"),
		header("trace-bin", "YQ=="),
		header("trace-bin", "!").like(ordinary, lenientHeaders),
		header("trace", "\xff"),
		header("te"),
		header("hasleader", "true"),
		header("client-api-version", "3.5"),
		header("client-api-version", "\xff").gives(200, "3", versionFirst),
		header("grpc-accept-encoding", "gzip"),
		header(":scheme", "https"),
	}
}

func grpcTokens() []variation {
	return []variation{
		header("token"),
		header("token", "forged.1"),
		header("token", "Bearer "+tokenPlaceholder),
		header("token", tokenPlaceholder, "forged.1"),
		header("token", "forged.1", tokenPlaceholder),
		header("authorization", "forged.1"),
		all(header("token"), header("authorization", tokenPlaceholder)),
		all(header("authorization", tokenPlaceholder), header("token", "forged.1")),
	}
}

func grpcMessages() []variation {
	withField := func(name string, field []byte) variation {
		return body(name, framed(0, append(putMessage(1), field...)))
	}
	return []variation{
		body("empty message", framed(0, nil)),
		body("malformed message", framed(0, []byte{0xff})),
		withField("unknown field", []byte{0xf8, 0x01, 0x01}),
		withField("unknown group", []byte{0xfb, 0x01, 0x08, 0x01, 0xfc, 0x01}),
		withField("bytes field as a varint", []byte{0x10, 0x01}),
		withField("varint field as bytes", []byte{0x1a, 0x01, 0x01}),
		withField("varint field as fixed32", []byte{0x1d, 0x01, 0x00, 0x00, 0x00}),
		withField("repeated value", []byte{0x12, 0x01, 'w'}),
		withField("field number 0", []byte{0x00, 0x00}),
	}
}

func grpcEncodings() []variation {
	encoding := func(name string) variation { return header("grpc-encoding", name) }
	return []variation{
		encoding("identity"), encoding("gzip"), encoding("snappy"), encoding("GZIP"), encoding(""),
		gzipped, all(encoding("identity"), gzipped), all(encoding("gzip"), gzipped), all(encoding("deflate"), gzipped),
		all(encoding("gzip"), reframe("flag without compression", 1, slices.Clone)),
		all(encoding("gzip"), reframe("truncated gzip", 1, func(m []byte) []byte { z := compress(m); return z[:len(z)-4] })),
		all(encoding("gzip"), reframe("wrong gzip checksum", 1, func(m []byte) []byte { z := compress(m); z[len(z)-5]++; return z })),
		all(encoding("gzip"), reframe("bytes after gzip", 1, func(m []byte) []byte { return append(compress(m), "trailing bytes"...) })),
		all(encoding("gzip"), reframe("two gzip members", 1, func(m []byte) []byte {
			return append(compress(m[:len(m)/2]), compress(m[len(m)/2:])...)
		})),
		reframe("flag 2", 2, slices.Clone),
	}
}

func grpcSingles() []variation {
	put, usesGzip := framed(0, putMessage(1)), header("grpc-encoding", "gzip")
	open := variation{name: "not half-closed", apply: func(r *request) { r.isOpen = true }}
	call := func(path string, message []byte) variation {
		return all(header(":path", path), body("request", framed(0, message)))
	}
	reset := func(v variation) variation { return v.gives(0, "aborted", malformedHTTP2) }
	large := func(valueBytes int) variation {
		return all(usesGzip, body(fmt.Sprintf("gzip of %d bytes", valueBytes), framed(1, compress(putMessage(valueBytes)))))
	}
	lock := protowire.AppendString([]byte{0x0a}, heldLock)
	lock = protowire.AppendVarint(append(lock, 0x10), waitingLease)
	watch := marshal(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}})
	keepAlive := call("/etcdserverpb.Lease/LeaseKeepAlive", marshal(&pb.LeaseKeepAliveRequest{ID: waitingLease}))
	return []variation{
		ordinary,
		open,
		body("no message", nil),
		body("two messages", slices.Concat(put, put)),
		body("truncated prefix", put[:3]),
		body("truncated message", put[:len(put)-1]),
		body("length of 3 MiB", []byte{0, 0, 0x30, 0, 0}),
		all(usesGzip, body("empty compressed message", framed(1, nil))),
		large(1_000_000), large(1_800_000), large(10_000_000),
		header(":path", putPath[1:]),
		reset(header(":path", "")),
		reset(header(":path")),
		reset(header(":method")),
		reset(header(":scheme")),
		reset(header("te", "gzip")),
		reset(header("transfer-encoding", "chunked")),
		reset(header("keep-alive", "timeout=5")),
		reset(header("content-length", "1")),
		header("connection", "close"),
		header("Trace", "upper case"),
		header("trace", " space "),
		padding("trace-", 1, 200_000),
		padding("trace-", 1, 300_000).gives(431, "13", headerLimit),
		call("/grpc.health.v1.Health/Check", nil),
		call("/grpc.health.v1.Health/List", nil),
		all(call("/v3lockpb.Lock/Lock", lock), header("grpc-timeout", "200m")),
		all(call("/etcdserverpb.Watch/Watch", watch), open, header("grpc-timeout", "200m")),
		keepAlive,
		all(keepAlive, usesGzip, gzipped),
		all(keepAlive, header("grpc-encoding", "snappy")),
		all(call("/etcdserverpb.KV/RangeStream", marshal(&pb.RangeRequest{Key: []byte("k")})), usesGzip, gzipped),
	}
}

var gzipped = reframe("gzip", 1, compress)

func body(name string, content []byte) variation {
	return variation{name: name, apply: func(r *request) { r.body = content }}
}

// reframe transforms the only message of a request, and sets its compression flag.
func reframe(name string, flag byte, transform func([]byte) []byte) variation {
	return variation{name: name, apply: func(r *request) { r.body = framed(flag, transform(r.body[prefixBytes:])) }}
}

func framed(flag byte, message []byte) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{flag}, uint32(len(message))), message...)
}

func putMessage(valueBytes int) []byte {
	return marshal(&pb.PutRequest{Key: []byte("k"), Value: bytes.Repeat([]byte("v"), valueBytes)})
}

func marshal(message proto.Message) []byte {
	encoded, err := proto.Marshal(message)
	if err != nil {
		panic(err)
	}
	return encoded
}

func compress(message []byte) []byte {
	var out bytes.Buffer
	writer := gzip.NewWriter(&out)
	// Writes to a buffer cannot fail.
	_, _ = writer.Write(message)
	_ = writer.Close()
	return out.Bytes()
}
