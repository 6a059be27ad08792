package rootcmd

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"
)

const (
	maxMessage = 128 << 10       // bytes of a request or a reply
	maxTimeout = 5 * time.Minute // of a command; RuntimeMaxSec= of the units exceeds it
)

// request is the client's message.
type request struct {
	Command
	// Timeout is enforced by the service, in case the client is frozen.
	Timeout  time.Duration `json:"timeout"`
	FindOnly bool          `json:"findOnly,omitempty"` // look the program up, and do not start it
}

// parseRequest decodes a request. Its errors reach the journal, so they quote nothing.
func parseRequest(message []byte) (q request, err error) {
	if json.Unmarshal(message, &q) != nil || len(q.Args) == 0 || q.Timeout <= 0 || q.Timeout > maxTimeout {
		return request{}, errors.New("the request is malformed")
	}
	return q, nil
}

// reply is the service's message.
type reply struct {
	Status  *int   `json:"status,omitempty"` // nil: the command was not started, or a signal ended it
	Output  string `json:"output,omitempty"`
	Failure string `json:"failure,omitempty"`
	Killed  bool   `json:"killed,omitempty"` // no process of the command may remain
}

func parseReply(message []byte) (r reply, err error) {
	if json.Unmarshal(message, &r) != nil {
		return reply{}, errors.New("the reply is malformed")
	}
	return r, nil
}

// result returns a nil error only for exit status 0.
func (r reply) result() (Result, error) {
	out := Result{Status: NoStatus, Output: r.Output}
	if r.Status != nil {
		out.Status = *r.Status
	}
	switch {
	case r.Failure != "":
		return out, errors.New(r.Failure)
	case r.Status == nil:
		return out, errors.New("the reply has no exit status")
	case out.Status != 0:
		return out, fmt.Errorf("exit status %d", out.Status)
	}
	return out, nil
}
