package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
)

// opcode is the type of a request.
type opcode int32

const (
	opError           opcode = -1
	opCreate          opcode = 1
	opDelete          opcode = 2
	opExists          opcode = 3
	opGetData         opcode = 4
	opSetData         opcode = 5
	opGetACL          opcode = 6
	opSetACL          opcode = 7
	opGetChildren     opcode = 8
	opSync            opcode = 9
	opPing            opcode = 11
	opGetChildren2    opcode = 12
	opCheck           opcode = 13
	opMulti           opcode = 14
	opCreate2         opcode = 15
	opCheckWatches    opcode = 17
	opRemoveWatches   opcode = 18
	opCreateContainer opcode = 19
	opCreateTTL       opcode = 21
	opMultiRead       opcode = 22
	opAuth            opcode = 100
	opSetWatches      opcode = 101
	opGetEphemerals   opcode = 103
	opCountChildren   opcode = 104
	opSetWatches2     opcode = 105
	opAddWatch        opcode = 106
	opWhoAmI          opcode = 107
	opCloseSession    opcode = -11
)

var opcodeNames = map[opcode]string{
	opError: "error", opCreate: "create", opDelete: "delete", opExists: "exists",
	opGetData: "getData", opSetData: "setData", opGetACL: "getACL", opSetACL: "setACL",
	opGetChildren: "getChildren", opSync: "sync", opPing: "ping", opGetChildren2: "getChildren2",
	opCheck: "check", opMulti: "multi", opCreate2: "create2", opCheckWatches: "checkWatches",
	opRemoveWatches: "removeWatches", opCreateContainer: "createContainer",
	opCreateTTL: "createTTL", opMultiRead: "multiRead", opAuth: "auth",
	opSetWatches: "setWatches", opGetEphemerals: "getEphemerals",
	opCountChildren: "getAllChildrenNumber", opSetWatches2: "setWatches2", opAddWatch: "addWatch",
	opWhoAmI: "whoAmI", opCloseSession: "closeSession",
}

func (op opcode) String() string {
	if name, ok := opcodeNames[op]; ok {
		return name
	}
	return "unknown"
}

// The reserved request IDs.
const xidEvent, xidPing, xidAuth = -1, -2, -4

const codeNoNode = -101

// aclEntry is one entry of an access control list.
type aclEntry struct {
	permissions int32
	scheme, id  string
}

// request is a type and the fields of a body, in the order of their encoding.
type request struct {
	op     opcode
	fields []any
	// cut is the number of bytes that are missing from the end of the body.
	cut int
}

// lastSeen is a field that stands for the highest zxid that the session has seen on the server.
type lastSeen struct{}

func newRequest(op opcode, fields ...any) request { return request{op: op, fields: fields} }

func (r request) String() string {
	var text strings.Builder
	text.WriteString(r.op.String())
	for _, field := range r.fields {
		switch field.(type) {
		case string, []string, []byte:
			fmt.Fprintf(&text, " %.60q", field)
		default:
			fmt.Fprintf(&text, " %v", field)
		}
	}
	if r.cut > 0 {
		fmt.Fprintf(&text, " without its last %d bytes", r.cut)
	}
	return text.String()
}

// encode appends fields in ZooKeeper's Jute format. A nil byte slice is a null buffer.
func encode(out []byte, seen int64, fields ...any) []byte {
	for _, field := range fields {
		switch value := field.(type) {
		case bool:
			out, _ = binary.Append(out, binary.BigEndian, value) // A bool has a fixed size.
		case int32:
			out = binary.BigEndian.AppendUint32(out, uint32(value))
		case int64:
			out = binary.BigEndian.AppendUint64(out, uint64(value))
		case lastSeen:
			out = encode(out, seen, seen)
		case string:
			out = append(encode(out, seen, int32(len(value))), value...)
		case []byte:
			if value == nil {
				out = encode(out, seen, int32(-1))
			} else {
				out = encode(out, seen, string(value))
			}
		case []string:
			out = encode(out, seen, int32(len(value)))
			for _, item := range value {
				out = encode(out, seen, item)
			}
		case []aclEntry:
			out = encode(out, seen, int32(len(value)))
			for _, entry := range value {
				out = encode(out, seen, entry.permissions, entry.scheme, entry.id)
			}
		case []request:
			for _, operation := range value {
				out = encode(out, seen, int32(operation.op), false, int32(-1))
				out = encode(out, seen, operation.fields...)
			}
			out = encode(out, seen, int32(-1), true, int32(-1))
		default:
			panic(fmt.Sprintf("a field of type %T has no encoding", field))
		}
	}
	return out
}

// decoder reads Jute fields. After the first error it returns zero values.
type decoder struct {
	rest []byte
	err  error
}

func (d *decoder) take(length int) []byte {
	if d.err != nil || length < 0 || length > len(d.rest) {
		d.err = errors.New("a packet is truncated")
		return make([]byte, 8)
	}
	taken := d.rest[:length]
	d.rest = d.rest[length:]
	return taken
}

func (d *decoder) bool() bool   { return d.take(1)[0] != 0 }
func (d *decoder) int32() int32 { return int32(binary.BigEndian.Uint32(d.take(4))) }
func (d *decoder) int64() int64 { return int64(binary.BigEndian.Uint64(d.take(8))) }

func (d *decoder) string() string {
	if length := d.int32(); length != -1 {
		return string(d.take(int(length)))
	}
	return "(null)"
}

func (d *decoder) list(item func() string) (items []string) {
	for count := d.int32(); count > 0 && d.err == nil; count-- {
		items = append(items, item())
	}
	return items
}
