package alerts

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
)

// Bounds of one delivery.
const (
	sendLimit   = 30 * time.Second
	maxResponse = 256 << 10 // bytes from the receiver
)

// send delivers a message from this node.
func send(ctx context.Context, keys *members.Keyring, c records.AlertChannel, m api.AlertMessage) deliveryResult {
	var settings api.SetAlertChannel
	plain, err := keys.Unseal(c.Sealed, sealUse(c.Name))
	if err != nil || json.Unmarshal([]byte(plain), &settings) != nil {
		return deliveryResult{Failure: "its settings do not open with this node's secret key: add it again"}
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
		err = fmt.Errorf("the server does not answer within %v: check it, its port and its use of TLS", limit)
	case errors.As(err, new(x509.UnknownAuthorityError)):
		err = fmt.Errorf("%w: give its authority with --ca-file", err)
	}
	return deliveryResult{Accepted: accepted, Failure: oneLine(err.Error())}
}

func logOutcome(log *slog.Logger, c records.AlertChannel, out deliveryResult) {
	if out.Accepted {
		log.Info("an alert was sent", "channel", c.Name)
	}
	if out.Failure != "" {
		log.Warn("an alert channel fails", "channel", c.Name, "error", out.Failure)
	}
}
