package link

import (
	"context"
	"errors"
	"net"
	"time"
)

const (
	// admissionTimeout bounds an admission. The gate is then told to try again.
	admissionTimeout = 20 * time.Second
	// handshakeTimeout bounds the whole handshake, so that a silent peer cannot keep a connection.
	handshakeTimeout = 30 * time.Second
)

// AdmitFunc opens the session that h asks for. Its error goes to the gate; see RefusalOf.
type AdmitFunc func(ctx context.Context, h Hello) (Session, error)

// Serve is the copy server's side of conn. It serves one session until that session, the connection or ctx ends, and
// returns the reason after closing the first two. The caller authenticates the peer. Put nbd.Coalesce beneath a TLS
// connection.
func Serve(ctx context.Context, conn net.Conn, admit AdmitFunc) error {
	defer hangUp(conn)
	r := newRelay(conn)
	defer context.AfterFunc(ctx, func() { _ = r.stop(context.Cause(ctx)) })()
	if err := conn.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return err
	}
	h, err := readHello(conn)
	if refusal, ok := errors.AsType[*Refusal](err); ok {
		return refuse(conn, refusal)
	}
	if err != nil {
		return err
	}

	// A gate that has given up may already have its next session, which a late admission would end. So the admission
	// is cancelled if the connection closes.
	admitting, cancel := context.WithTimeout(ctx, admissionTimeout)
	defer cancel()
	heard := make(chan error, 1)
	go func() {
		heard <- r.wire.Await()
		cancel()
	}()
	s, err := admit(admitting, h)
	if err != nil {
		return refuse(conn, RefusalOf(err))
	}
	defer s.Close()
	go func() {
		<-s.Done()
		_ = r.stop(s.Err())
	}()
	if err := writeWelcome(conn, s.Disk()); err != nil {
		return r.stop(err)
	}
	if err := conn.SetDeadline(time.Time{}); err != nil {
		return r.stop(err)
	}
	if err := <-heard; err != nil {
		return r.stop(err)
	}
	return r.run(s)
}

func refuse(conn net.Conn, refusal *Refusal) error {
	_ = writeRefusal(conn, refusal) // the peer may be gone
	return refusal
}
