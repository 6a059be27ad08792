package protocol

import "time"

// Sender is a Coordinator or DataPath on another node that takes reads and writes from a lane, without a goroutine for
// each. A request has the results of the blocking Read or Write.
type Sender interface {
	// Send starts a request on the lane's thread, and does not block. If it returns false, the caller uses the blocking
	// call. Otherwise the request belongs to the Sender until its owner's Done, which is called after Send has returned.
	Send(lane int, r *Request) bool
	// Sweep ends the requests that their owners have abandoned. Any goroutine may call it, and it does not block.
	Sweep()
}

// Request is one try of a read or write through a Sender. It may be reused after Done.
type Request struct {
	Call       Call
	Buf        []byte
	Off        int64
	Write, FUA bool
	Limit      Limit // of a write
	Owner      RequestOwner
	Executor   any // private state of the Sender
}

// RequestOwner waits for a Request.
type RequestOwner interface {
	// Abandoned returns why the owner no longer waits, as a context's error, or nil. The Sender asks on any lane: before
	// it sends the request, at each Sweep, and once a second.
	Abandoned(now time.Time, sent bool) error
	// Done delivers the result on the lane of Send.
	Done(err error)
}
