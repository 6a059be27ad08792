package copyserver

import (
	"errors"

	"lunar/datapath/gate/link"
)

var errSessionClosed = errors.New("closed by its gate")

// session is a link.Session in the server's process. The disk reads and writes the Data of its requests directly.
type session struct {
	*link.Ending
	server *Server
	ticket Ticket
	disk   link.Disk
}

func (s *session) Disk() link.Disk { return s.disk }

func (s *session) Submit(batch []*link.Request) {
	server := s.server
	server.mu.Lock()
	awake := !server.incoming.Empty()
	for _, r := range batch {
		if server.fence.StartIO(s.ticket) {
			server.incoming.Push(r)
		} else {
			s.Fail(r)
		}
	}
	server.mu.Unlock()
	if !awake {
		server.wake()
	}
}

func (s *session) Close() {
	s.server.mu.Lock()
	defer s.server.mu.Unlock()
	s.end(errSessionClosed)
}

// end ends the session, and has the executor fail the requests that wait. The caller holds the server's lock.
func (s *session) end(reason error) {
	s.End(reason)
	s.server.fence.End(s.ticket)
	s.server.wake()
}
