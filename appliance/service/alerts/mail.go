package alerts

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"mime"
	"mime/quotedprintable"
	"net"
	"net/netip"
	"net/smtp"
	"net/textproto"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
)

// quitLimit bounds the wait for the answer to QUIT, when the mail is already accepted.
const quitLimit = time.Second

// boundedConn ends a connection's input at a limit, because net/smtp reads replies of any length.
type boundedConn struct {
	net.Conn
	input io.Reader
}

func (c boundedConn) Read(p []byte) (int, error) { return c.input.Read(p) }

// sendMail returns when ctx ends, at whatever step the server hangs. If the server refuses only
// some recipients, the others get the mail and the error names them.
func sendMail(ctx context.Context, c api.SetAlertChannel, m api.AlertMessage) (accepted bool, err error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", c.Server)
	if err != nil {
		return false, err
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	client, err := greet(boundedConn{conn, io.LimitReader(conn, maxResponse)}, c)
	if err != nil {
		return false, err
	}
	if err := logIn(client, c); err != nil {
		return false, err
	}
	if err := client.Mail(c.From); err != nil {
		return false, fmt.Errorf("sender %s: %w", c.From, err)
	}
	var refused []error
	var deferred []string
	for _, to := range c.To {
		if err := client.Rcpt(to); err != nil {
			refused = append(refused, fmt.Errorf("recipient %s: %w", to, err))
			if isTemporary(err) {
				deferred = append(deferred, to)
			}
		}
	}
	if len(refused) == len(c.To) {
		return false, errors.Join(refused...)
	}
	if err := writeData(client, mailText(c, m, time.Now())); err != nil {
		return false, fmt.Errorf("the mail was not accepted: %w", err)
	}
	_ = conn.SetDeadline(time.Now().Add(quitLimit))
	_ = client.Quit()
	if len(deferred) > 0 {
		return true, &deferredError{errors.Join(refused...), deferred}
	}
	return true, errors.Join(refused...)
}

// deferredError names the recipients for which the server asks to try again, while others got the mail.
type deferredError struct {
	error
	to []string
}

// isTemporary reports whether err is a reply of the class 4yz (RFC 5321 §4.2.1).
func isTemporary(err error) bool {
	reply, ok := errors.AsType[*textproto.Error](err)
	return ok && reply.Code/100 == 4
}

// greet starts an SMTP session with the channel's encryption. It never falls back to plain text.
func greet(conn net.Conn, c api.SetAlertChannel) (*smtp.Client, error) {
	host, _, _ := net.SplitHostPort(c.Server)
	if c.TLS == api.MailTLS {
		conn = tls.Client(conn, clientTLS(c.CA, host))
	}
	client, err := smtp.NewClient(conn, host)
	if err == nil {
		err = client.Hello(addressLiteral(conn.LocalAddr()))
	}
	if err != nil {
		return nil, fmt.Errorf("greeting of %s: %w", c.Server, err)
	}
	if c.TLS != api.MailStartTLS {
		return client, nil
	}
	if offered, _ := client.Extension("STARTTLS"); !offered {
		return nil, fmt.Errorf("%s does not offer STARTTLS; --tls none sends without encryption", c.Server)
	}
	err = client.StartTLS(clientTLS(c.CA, host))
	return client, err
}

// addressLiteral names a client that need not have a domain name (RFC 5321 §4.1.3).
func addressLiteral(local net.Addr) string {
	at, _ := netip.ParseAddrPort(local.String())
	ip := at.Addr().Unmap().WithZone("")
	if ip.Is6() {
		return "[IPv6:" + ip.String() + "]"
	}
	return "[" + ip.String() + "]"
}

// logIn authenticates if the channel has a user.
func logIn(client *smtp.Client, c api.SetAlertChannel) error {
	if c.User == "" {
		return nil
	}
	host, _, _ := net.SplitHostPort(c.Server)
	_, offered := client.Extension("AUTH")
	var err error
	switch mechanisms := strings.Fields(strings.ToUpper(offered)); {
	case slices.Contains(mechanisms, "PLAIN"):
		err = client.Auth(smtp.PlainAuth("", c.User, c.Password, host))
	case slices.Contains(mechanisms, "LOGIN"):
		err = client.Auth(&loginAuth{[]string{c.User, c.Password}})
	default:
		return fmt.Errorf("%s offers neither AUTH PLAIN nor AUTH LOGIN", c.Server)
	}
	switch reply, replied := errors.AsType[*textproto.Error](err); {
	case isTemporary(err):
		return fmt.Errorf("%s is temporarily unable to authenticate user %s: %w", c.Server, c.User, err)
	case replied:
		return fmt.Errorf("%s refuses the login of user %s: %d %s", c.Server, c.User, reply.Code, reply.Msg)
	case err != nil:
		return fmt.Errorf("%s aborted the login of user %s: %w", c.Server, c.User, err)
	}
	return nil
}

// loginAuth implements the mechanism LOGIN, for servers that lack PLAIN.
type loginAuth struct{ answers []string }

func (*loginAuth) Start(*smtp.ServerInfo) (string, []byte, error) { return "LOGIN", nil, nil }

func (a *loginAuth) Next(_ []byte, more bool) ([]byte, error) {
	if !more {
		return nil, nil
	}
	if len(a.answers) == 0 {
		return nil, errors.New("unexpected challenge")
	}
	answer := a.answers[0]
	a.answers = a.answers[1:]
	return []byte(answer), nil
}

func writeData(client *smtp.Client, text []byte) error {
	w, err := client.Data()
	if err != nil {
		return err
	}
	if _, err := w.Write(text); err != nil {
		return err
	}
	return w.Close()
}

func mailText(c api.SetAlertChannel, m api.AlertMessage, now time.Time) []byte {
	var b bytes.Buffer
	_, domain, _ := strings.Cut(c.From, "@")
	subject := strings.ReplaceAll(m.Summary, "=?", "= ?") // a reader would decode it
	for _, header := range []string{
		"From: Lunar <" + c.From + ">",
		"To: " + strings.Join(c.To, ",\r\n "),
		"Subject: " + strings.ReplaceAll(mime.QEncoding.Encode("utf-8", subject), "?= =?", "?=\r\n =?"),
		"Date: " + now.Format(time.RFC1123Z),
		"Message-ID: <" + rand.Text() + "@" + domain + ">",
		"Auto-Submitted: auto-generated",
		"MIME-Version: 1.0",
		"Content-Type: text/plain; charset=utf-8",
		"Content-Transfer-Encoding: quoted-printable",
		"",
	} {
		b.WriteString(header + "\r\n")
	}
	body := quotedprintable.NewWriter(&b)
	fmt.Fprintln(body, strings.Join(paragraphs(m, len(m.Alerts)), "\n\n"))
	_ = body.Close() // a buffer takes everything
	return b.Bytes()
}
