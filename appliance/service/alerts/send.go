package alerts

import (
	"cmp"
	"context"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/secret"
)

// Bounds of one delivery.
const (
	sendLimit   = 30 * time.Second
	maxResponse = 256 << 10 // bytes from the receiver
)

// send delivers a message from this node. If only is not empty, a mail goes to just those recipients.
func send(
	ctx context.Context, keys *members.Keyring, c records.AlertChannel, m api.AlertMessage, only ...string,
) deliveryResult {
	settings, err := openSettings(keys, c)
	if err != nil {
		return deliveryResult{Failure: err.Error()}
	}
	if len(only) > 0 {
		settings.To = only
	}
	return sendWithin(ctx, sendLimit, settings, m)
}

func sendWithin(ctx context.Context, limit time.Duration, c api.SetAlertChannel, m api.AlertMessage) deliveryResult {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	transport := postWebhook
	if c.Type == api.AlertMail {
		transport = sendMail
	}
	accepted, err := transport(ctx, c, m)
	switch {
	case err == nil:
		return deliveryResult{Accepted: true}
	case !accepted && (errors.Is(ctx.Err(), context.DeadlineExceeded) || errors.Is(err, context.DeadlineExceeded)):
		err = fmt.Errorf("the server did not respond within %v: check the server, its port and its TLS settings", limit)
	case errors.As(err, new(x509.UnknownAuthorityError)):
		err = fmt.Errorf("%w: specify the CA certificate with --ca-file", err)
	}
	out := deliveryResult{Accepted: accepted, Failure: oneLine(secret.Hide(err.Error(), secretsOf(c)...))}
	if deferred, ok := errors.AsType[*deferredError](err); ok {
		out.Deferred = deferred.to
	}
	return out
}

// minSecretPart is the length from which a segment or parameter of a URL is taken for a secret.
const minSecretPart = 5

// secretsOf returns a channel's secrets in the forms in which a receiver may repeat them.
func secretsOf(c api.SetAlertChannel) []string {
	encode := func(text string) string { return base64.RawStdEncoding.EncodeToString([]byte(text)) }
	quoted := func(text string) string { return strings.Trim(strconv.Quote(text), `"`) }
	if c.Password != "" {
		plain := "\x00" + c.User + "\x00" + c.Password
		return []string{c.Password, quoted(c.Password), encode(c.Password), encode(plain)}
	}
	u, err := url.Parse(c.URL)
	if err != nil {
		return []string{c.URL}
	}
	secrets := []string{strings.Trim(u.Path, "/"), u.RawQuery}
	if password, _ := u.User.Password(); u.User != nil {
		secrets = append(secrets, cmp.Or(password, u.User.Username()), encode(u.User.Username()+":"+password))
	}
	parts := strings.Split(u.Path+"/"+u.EscapedPath(), "/")
	for _, values := range u.Query() {
		parts = append(parts, values...)
	}
	return append(secrets, slices.DeleteFunc(parts, func(part string) bool { return len(part) < minSecretPart })...)
}

func logOutcome(log *slog.Logger, c records.AlertChannel, out deliveryResult) {
	if out.Accepted {
		log.Info("an alert was sent", "channel", c.Name)
	}
	if out.Failure != "" {
		log.Warn("cannot send to an alert channel", "channel", c.Name, "error", out.Failure)
	}
}
