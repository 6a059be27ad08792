package host

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"strings"
	"sync"
	"time"
)

// The driver asks portals itself. iscsid does not tell why a session stays down, and iscsiadm's
// discovery would leave records for other programs to log in with.

const (
	dialLimit   = 3 * time.Second  // for a portal to accept a connection
	answerLimit = 10 * time.Second // for that and its answers
)

// loginRefusal is a portal's answer to a login that it does not go on with.
type loginRefusal uint16

// Statuses of a login, RFC 7143 §11.13.5.
const (
	errNotListed loginRefusal = 0x0202
	errUnknown   loginRefusal = 0x0203
	errRemoved   loginRefusal = 0x0204
)

// pduHeader is the basic header segment, RFC 7143 §11.2.1. It begins with the opcode and the flags.
type pduHeader [48]byte

const (
	immediateLogin = 0x43
	immediateText  = 0x44
	opcodeMask     = 0x3f
	responseBit    = 0x20

	stayInSecurity   = 0x00 // flags of a login
	enterFullFeature = 0x87
	finalText        = 0x80

	maxText = 8192 // bytes of a response, as no other limit is declared
)

func (r loginRefusal) Error() string {
	switch r {
	case errNotListed:
		return "the volume is not attached to this node"
	case errRemoved:
		return "the volume is not attached to any node"
	case errUnknown:
		return "it does not know the volume"
	}
	return fmt.Sprintf("it refuses the login with status %#04x", uint16(r))
}

// portalAnswers has nil for each portal that would go on with a login, and else the reason.
type portalAnswers map[string]error

// ask begins a login at each portal. It ends before the authentication, so it replaces no session.
// A connection alone would say nothing: Lunar accepts them also while it starts or stops.
func (l *LUN) ask(ctx context.Context, portals []string) portalAnswers {
	out := portalAnswers{}
	var mu sync.Mutex
	var probes sync.WaitGroup
	for _, portal := range portals {
		probes.Go(func() {
			err := withPortal(ctx, portal, func(conn io.ReadWriter) error {
				return sendLogin(conn, stayInSecurity,
					"InitiatorName="+l.Initiator, "TargetName="+l.Target, "SessionType=Normal", "AuthMethod=CHAP,None")
			})
			mu.Lock()
			defer mu.Unlock()
			out[portal] = err
		})
	}
	probes.Wait()
	return out
}

// failures joins the reasons, in the order of portals.
func (a portalAnswers) failures(portals []string) (all error) {
	for _, portal := range portals {
		if a[portal] != nil {
			all = errors.Join(all, fmt.Errorf("%s: %w", portal, a[portal]))
		}
	}
	return all
}

// DiscoverPortals returns the portals that Lunar offers now for the LUN's target. It asks where a session is logged in,
// and then at fallback. The result is empty if no portal answers. The caller must check the portals' form.
func (l *LUN) DiscoverPortals(ctx context.Context, fallback ...string) (portals []string) {
	var asked []string
	for _, s := range l.sessions() {
		if s.loggedIn {
			asked = append(asked, s.portal)
		}
	}
	for _, portal := range append(asked, fallback...) {
		_ = withPortal(ctx, portal, func(conn io.ReadWriter) (err error) {
			portals, err = l.sendTargets(conn)
			return err
		})
		if len(portals) > 0 {
			break
		}
	}
	return portals
}

// HasFailedPath reports whether the LUN has a session that is not logged in.
func (l *LUN) HasFailedPath() bool {
	for _, s := range l.sessions() {
		if !s.loggedIn {
			return true
		}
	}
	return false
}

func (l *LUN) sendTargets(conn io.ReadWriter) (portals []string, err error) {
	if err := sendLogin(conn, enterFullFeature, "InitiatorName="+l.Initiator, "SessionType=Discovery"); err != nil {
		return nil, err
	}
	h := pduHeader{immediateText, finalText}
	binary.BigEndian.PutUint32(h[20:], math.MaxUint32) // no target transfer tag
	text, err := exchange(conn, &h, "SendTargets="+l.Target)
	if err != nil || h[1] != finalText {
		return nil, err
	}
	for pair := range strings.SplitSeq(text, "\x00") {
		if address, ok := strings.CutPrefix(pair, "TargetAddress="); ok {
			portal, _, _ := strings.Cut(address, ",")
			portals = append(portals, portal)
		}
	}
	return portals, nil
}

func withPortal(ctx context.Context, portal string, use func(io.ReadWriter) error) error {
	ctx, cancel := context.WithTimeout(ctx, answerLimit)
	defer cancel()
	conn, err := (&net.Dialer{Timeout: dialLimit}).DialContext(ctx, "tcp", portal)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	if err = use(conn); errors.Is(err, net.ErrClosed) {
		return errors.New("it accepts a connection, but does not answer")
	}
	return err
}

// sendLogin sends the first Login Request of a connection.
func sendLogin(conn io.ReadWriter, flags byte, keys ...string) error {
	h := pduHeader{immediateLogin, flags, 8: 0x80} // a random ISID, RFC 7143 §11.12.5
	_, _ = rand.Read(h[9:14])
	if _, err := exchange(conn, &h, keys...); err != nil {
		return err
	}
	if status := binary.BigEndian.Uint16(h[36:]); status != 0 {
		return loginRefusal(status)
	}
	return nil
}

// exchange sends the request h with keys. It returns the response's text, and leaves its header in h.
func exchange(conn io.ReadWriter, h *pduHeader, keys ...string) (string, error) {
	text, want := strings.Join(keys, "\x00")+"\x00", h[0]&opcodeMask|responseBit
	binary.BigEndian.PutUint32(h[4:], uint32(len(text)))
	if _, err := io.WriteString(conn, string(h[:])+text+strings.Repeat("\x00", -len(text)&3)); err != nil {
		return "", err
	}
	if _, err := io.ReadFull(conn, h[:]); err != nil {
		return "", err
	}
	size := binary.BigEndian.Uint32(h[4:]) // an additional header makes it too large
	if h[0]&opcodeMask != want || size > maxText {
		return "", fmt.Errorf("it answers with opcode %#x and %d bytes", h[0], size)
	}
	data := make([]byte, (size+3)&^3)
	_, err := io.ReadFull(conn, data)
	return string(data[:size]), err
}
