package wire

// Kind is the message type of a frame.
type Kind uint8

// The requests that the client sends.
const (
	Hello            Kind = 0x01
	Ping             Kind = 0x02
	Status           Kind = 0x03
	Figures          Kind = 0x07
	Put              Kind = 0x10
	Delete           Kind = 0x11
	DeleteRange      Kind = 0x12
	CompareAndSet    Kind = 0x13
	Compact          Kind = 0x14
	Transaction      Kind = 0x16
	KeepPlace        Kind = 0x17
	Append           Kind = 0x18
	Get              Kind = 0x20
	GetAt            Kind = 0x22
	Scan             Kind = 0x23
	Count            Kind = 0x24
	History          Kind = 0x25
	Watch            Kind = 0x26
	Readers          Kind = 0x27
	WatchOpen        Kind = 0x28
	WatchCancel      Kind = 0x29
	WatchProgress    Kind = 0x2a
	SessionOpen      Kind = 0x30
	SessionKeepAlive Kind = 0x31
	SessionClose     Kind = 0x32
	LockRelease      Kind = 0x41
	LockQuery        Kind = 0x42
	LockClaim        Kind = 0x43
	LogWrite         Kind = 0x60
	LogRead          Kind = 0x61
	LogList          Kind = 0x62
	LogConsume       Kind = 0x63
	LogProducers     Kind = 0x64
	LogPrefixRead    Kind = 0x68
)

// The replies to those requests.
const (
	Welcome         Kind = 0x81
	Pong            Kind = 0x82
	NodeStatus      Kind = 0x83
	FigureList      Kind = 0x87
	PutDone         Kind = 0x90
	Deleted         Kind = 0x91
	Compared        Kind = 0x93
	Compacted       Kind = 0x94
	TransactionDone Kind = 0x96
	PlaceKept       Kind = 0x97
	Got             Kind = 0xa0
	RangePage       Kind = 0xa1
	Counted         Kind = 0xa4
	HistoryPage     Kind = 0xa5
	Events          Kind = 0xa6
	ReaderList      Kind = 0xa7
	WatchCanceled   Kind = 0xa9
	WatchProgressed Kind = 0xaa
	SessionOpened   Kind = 0xb0
	SessionAlive    Kind = 0xb1
	SessionClosed   Kind = 0xb2
	LockGranted     Kind = 0xc0
	LockNotAcquired Kind = 0xc1
	LockReleased    Kind = 0xc2
	LockState       Kind = 0xc3
	LogWritten      Kind = 0xe0
	LogPage         Kind = 0xe1
	LogStatuses     Kind = 0xe2
	LogDescriptions Kind = 0xe3
	LogProducerList Kind = 0xe4
	LogPrefixPage   Kind = 0xe6
	Error           Kind = 0xff
)

// HasOrigin reports whether the body of a request starts with a session's sequence numbers.
func (k Kind) HasOrigin() bool {
	switch k {
	case Put, Delete, DeleteRange, CompareAndSet, Transaction, Append, LockRelease, LockClaim, LogWrite:
		return true
	}
	return false
}
