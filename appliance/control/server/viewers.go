package server

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"

	"lunar/appliance/api"
)

type consoleViewerKey struct{}

// AsConsoleViewer marks the context of a request by a console user who may only read.
func AsConsoleViewer(ctx context.Context) context.Context {
	return context.WithValue(ctx, consoleViewerKey{}, true)
}

func isViewer(ctx context.Context) bool {
	if t := api.TokenOf(ctx); t != nil {
		return t.Role == viewer
	}
	return ctx.Value(consoleViewerKey{}) != nil
}

var (
	iscsiName    = regexp.MustCompile(`(?i)(?:iqn|eui|naa)\.[\w.:\x{80}-\x{10FFFF}-]+`) // as iscsi.ValidName accepts
	pseudonymKey = rand.Text()
)

// hideInitiators replaces the initiator names of attachments in a viewer's result, because the name alone opens an
// attachment without CHAP. The names occur in targets, sessions, hosts, events and problems, so it works on the JSON.
// Each name gets its own pseudonym, since pages of lists are keyed by it. It reports false if nothing may be sent.
func hideInitiators[T any](x *routeCall, result T) (T, bool) {
	if x.attached == nil || !isViewer(x.r.Context()) {
		return result, true
	}
	data, err := json.Marshal(result)
	if err != nil || !iscsiName.Match(data) {
		return result, err == nil
	}
	attached, found := x.attached(), false
	data = iscsiName.ReplaceAllFunc(data, func(word []byte) []byte {
		name := strings.ToLower(string(word))
		if !attached[name] {
			name = strings.TrimRight(name, ".:") // the punctuation of a sentence
		}
		if !attached[name] {
			return word
		}
		found = true
		mac := hmac.New(sha256.New, []byte(pseudonymKey))
		_, _ = mac.Write([]byte(name))
		return fmt.Appendf(nil, "hidden-%.6x", mac.Sum(nil))
	})
	if !found {
		return result, true
	}
	var hidden T
	ok := json.Unmarshal(data, &hidden) == nil
	return hidden, ok
}
