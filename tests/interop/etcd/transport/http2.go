package main

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/protobuf/encoding/protowire"
)

const (
	streamID = 1
	// frameBytesMax is the frame size that every HTTP/2 server accepts.
	frameBytesMax = 16 << 10
	// prefixBytes is the size of a gRPC message's compression flag and length.
	prefixBytes = 5
)

// exchangeHTTP2 sends a request as raw frames on a new connection, because a gRPC library would refuse to
// send most variations. The body must fit the initial flow control window of 64 KiB.
func exchangeHTTP2(address string, r request) answer {
	connection, err := net.Dial("tcp", address)
	if err != nil {
		return answer{code: err.Error()}
	}
	defer connection.Close()
	_ = connection.SetDeadline(time.Now().Add(answerTimeout))
	// A server may answer and close before it has read everything, so only the read reports errors.
	_, _ = connection.Write(encodeFrames(r))
	framer := http2.NewFramer(connection, bufio.NewReader(connection))
	framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	return readFrames(framer)
}

func encodeFrames(r request) []byte {
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	// Writes to a buffer cannot fail.
	for _, h := range r.headers {
		_ = encoder.WriteField(hpack.HeaderField{Name: h[0], Value: h[1]})
	}
	out := bytes.NewBufferString(http2.ClientPreface)
	framer := http2.NewFramer(out, nil)
	_ = framer.WriteSettings()
	first := block.Next(frameBytesMax)
	_ = framer.WriteHeaders(http2.HeadersFrameParam{StreamID: streamID, BlockFragment: first, EndHeaders: block.Len() == 0})
	for block.Len() > 0 {
		next := block.Next(frameBytesMax)
		_ = framer.WriteContinuation(streamID, block.Len() == 0, next)
	}
	for chunk := range slices.Chunk(r.body, frameBytesMax) {
		_ = framer.WriteData(streamID, false, chunk)
	}
	if !r.isOpen {
		_ = framer.WriteData(streamID, true, nil)
	}
	return out.Bytes()
}

func readFrames(framer *http2.Framer) answer {
	fields, data := map[string]string{}, []byte(nil)
	for {
		frame, err := framer.ReadFrame()
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return answer{code: "no answer"}
		} else if err != nil {
			return answer{code: "aborted", message: err.Error()}
		}
		switch frame := frame.(type) {
		case *http2.SettingsFrame:
			if !frame.IsAck() {
				_ = framer.WriteSettingsAck()
			}
		case *http2.GoAwayFrame:
			return answer{code: "aborted", message: "GOAWAY " + frame.ErrCode.String()}
		case *http2.RSTStreamFrame:
			if frame.ErrCode == http2.ErrCodeCancel {
				// At a deadline, etcd's reset races with its status. A client reports both alike.
				return deadlineExceeded
			}
			return answer{code: "aborted", message: "RST_STREAM " + frame.ErrCode.String()}
		case *http2.DataFrame:
			data = append(data, frame.Data()...)
			if frame.StreamEnded() {
				return grpcAnswer(fields, data)
			}
		case *http2.MetaHeadersFrame:
			for _, field := range frame.Fields {
				fields[field.Name] = field.Value
			}
			if frame.StreamEnded() {
				return grpcAnswer(fields, data)
			}
		}
	}
}

var deadlineExceeded = answer{status: 200, code: "4"}

func grpcAnswer(fields map[string]string, data []byte) answer {
	a := answer{code: fields["grpc-status"]}
	a.status, _ = strconv.Atoi(fields[":status"])
	if a.status == deadlineExceeded.status && a.code == deadlineExceeded.code {
		return deadlineExceeded
	}
	a.message, _ = url.PathUnescape(fields["grpc-message"])
	// A client needs only the base of the content type.
	if contentType := fields["content-type"]; !strings.HasPrefix(contentType, "application/grpc") {
		a.headers = "content-type: " + contentType
	}
	if a.code != "" {
		a.body = describeMessages(data, fields["grpc-encoding"])
	}
	return a
}

// describeMessages lists the field numbers of each response. A server may choose whether to compress a response.
func describeMessages(data []byte, encoding string) (text string) {
	for len(data) > 0 {
		if len(data) < prefixBytes || len(data)-prefixBytes < int(binary.BigEndian.Uint32(data[1:])) {
			return text + "truncated message"
		}
		end := prefixBytes + int(binary.BigEndian.Uint32(data[1:]))
		message := data[prefixBytes:end]
		if data[0] != 0 {
			reader, err := gzip.NewReader(bytes.NewReader(message))
			if err == nil {
				message, err = io.ReadAll(reader)
			}
			if err != nil || encoding != "gzip" {
				return fmt.Sprintf("%sundecodable message with the encoding %q", text, encoding)
			}
		}
		var numbers []protowire.Number
		for len(message) > 0 {
			number, _, size := protowire.ConsumeField(message)
			if size < 0 {
				return text + "malformed message"
			}
			numbers, message = append(numbers, number), message[size:]
		}
		text, data = text+fmt.Sprint(numbers), data[end:]
	}
	return text
}
