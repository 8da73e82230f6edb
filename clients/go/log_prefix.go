package holdfast

import (
	"context"
	"iter"
	"strings"
)

// prefixSuffix follows a prefix in the name of the log that stores the prefix's consumers.
const prefixSuffix = "*"

// LogPrefix stands for all logs whose names start with a prefix, including those that are created
// later. Its readers and consumers deliver the messages of these logs in commit order, with one
// position, and [Message.Log] has the name of each message's log. It is safe for concurrent use.
//
// A start must be [FromBeginning], [FromPosition] or [FromEnd]. Reads fail with [ErrMessagesMissed]
// if one of the logs has discarded unread messages, or if a restore has put messages behind the
// reader's position.
//
// A restored copy of a log has the positions of its source. A reader's position passes such messages
// only together, so a commit between them in [LogReader.Messages] makes a successor repeat the first.
//
// The consumers of the prefix P are stored in an empty log named "P*", whose [LogStatus] has their lag.
type LogPrefix struct{ log Log }

// LogPrefix returns the logs with this prefix, without contacting the cluster. A prefix has at most
// 254 bytes, and may be empty.
func (kv KV) LogPrefix(prefix string) LogPrefix {
	return LogPrefix{Log{kv: kv, name: prefix + prefixSuffix, readsPrefix: true}}
}

// Prefix returns the prefix.
func (p LogPrefix) Prefix() string { return strings.TrimSuffix(p.log.name, prefixSuffix) }

// NewReader is like [Log.NewReader].
func (p LogPrefix) NewReader(start LogStart) *LogReader { return p.log.NewReader(start) }

// OpenReader is like [Log.OpenReader].
func (p LogPrefix) OpenReader(ctx context.Context, start LogStart) (*LogReader, error) {
	return p.log.OpenReader(ctx, start)
}

// Messages is like [Log.Messages].
func (p LogPrefix) Messages(ctx context.Context, start LogStart, ends ...LogEnd) iter.Seq2[Message, error] {
	return p.log.Messages(ctx, start, ends...)
}

// NewConsumer is like [Log.NewConsumer].
func (p LogPrefix) NewConsumer(ctx context.Context, name string) (*Consumer, error) {
	return p.log.NewConsumer(ctx, name)
}

// NewConsumerFrom is like [Log.NewConsumerFrom].
func (p LogPrefix) NewConsumerFrom(ctx context.Context, name string, start LogStart) (*Consumer, error) {
	return p.log.NewConsumerFrom(ctx, name, start)
}

// MoveConsumer is like [Log.MoveConsumer].
func (p LogPrefix) MoveConsumer(ctx context.Context, name string, to LogStart) error {
	return p.log.MoveConsumer(ctx, name, to)
}

// ForgetConsumer is like [Log.ForgetConsumer].
func (p LogPrefix) ForgetConsumer(ctx context.Context, name string) error {
	return p.log.ForgetConsumer(ctx, name)
}
