package server

import (
	"bytes"
	"context"
	"errors"
	"io"
	"mime"
	"net/http"
	"reflect"
	"slices"

	"lunar/appliance/api"
)

// guard returns a route's handler. It applies its access rule to calls that have a token, and
// audits the calls of everybody.
func (s *Server) guard(rt Route) http.Handler {
	rule, media := rt.access, requestMedia(rt)
	next := s.instrument(withAuditedResult(rt))
	//nolint:contextcheck // checkedRequest carries the request, and so its context
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c := &checkedRequest{s: s, r: r, token: api.TokenOf(r.Context())}
		err := c.admit(rule, media)
		isRead := r.Method == http.MethodGet || r.Method == http.MethodHead
		if !isRead || rule.sensitive || err != nil {
			call := beginAudit(c, w)
			defer call.end()
			w = call
		}
		if err == nil {
			next.ServeHTTP(w, c.r)
		} else if err = c.replayOr(err, &rt, w); err != nil {
			s.sendError(w, r, err)
		}
	})
}

// requestMedia returns the media type of a route's request body, or "" if it takes none.
func requestMedia(rt Route) string {
	i := slices.IndexFunc(rt.Inputs, func(in Input) bool { return in.In == InBody })
	switch {
	case i < 0:
		return ""
	case rt.Inputs[i].Type == reflect.TypeFor[io.Reader]():
		return mediaBinary
	}
	return mediaJSON
}

// checkedRequest is a request on its way through an accessRule.
type checkedRequest struct {
	s     *Server
	r     *http.Request    // checks may replace it
	token *api.AccessToken // nil for the socket and the console
	body  []byte           // if it is JSON
}

// requestCheck returns the refusal of a request, or nil.
type requestCheck func(*checkedRequest) error

func (c *checkedRequest) admit(rule accessRule, media string) error {
	if c.token == nil {
		return c.admitWithoutToken(rule, media)
	}
	if err := c.checkRole(rule); err != nil {
		return err
	}
	if err := c.checkBody(media); err != nil {
		return err
	}
	if c.token.HasFolders() {
		if err := c.checkFolder(); err != nil {
			return err
		}
	}
	if c.token.Limited() {
		if err := rule.scope(c); err != nil {
			return err
		}
	}
	if rule.options == nil {
		return nil
	}
	return rule.options(c)
}

func (c *checkedRequest) admitWithoutToken(rule accessRule, media string) error {
	if media == mediaJSON {
		if err := c.readBody(); err != nil {
			return err
		}
	}
	if c.r.Context().Value(fromConsoleKey{}) == nil {
		return nil
	}
	if rule.forConsole != nil { // first, so that nobody enters a password for a call that is refused anyway
		if err := rule.forConsole(c); err != nil {
			return err
		}
	}
	if rule.reauthenticate && c.r.Context().Value(reauthenticatedKey{}) == nil {
		return api.Errorf(api.Reauthenticate, "%s needs your password again", c.r.Pattern).
			WithHint("send POST /session/reauthenticate first; see \"Calls that need a password\" in reference/api.md")
	}
	return nil
}

func (c *checkedRequest) checkRole(rule accessRule) error {
	roles := api.TokenRoles()
	switch needed := slices.Index(roles, rule.role); {
	case needed < 0 && rule.consoleRole != "":
		return needsSocket(c.r.Pattern).WithHint("run lunarctl as root on a node, or sign in as a console " +
			"administrator with POST /session; see \"Calls that need a password\" in reference/api.md")
	case needed < 0:
		return needsSocket(c.r.Pattern)
	case slices.Index(roles, c.token.Role) < needed:
		return api.Errorf(api.Forbidden, "token %s has the role %s, and %s needs %s", c.token.Name, c.token.Role, c.r.Pattern, rule.role).
			WithHint("create another token on a node: lunarctl token create NAME --role %s", rule.role)
	case c.token.Limited() && rule.scope == nil:
		return api.Errorf(api.Forbidden, "token %s is restricted to specific volumes, and may not call %s",
			c.token.Name, c.r.Pattern).
			WithHint("use a token that was created without --volume")
	}
	return nil
}

func needsSocket(what string) *api.Error {
	return api.Errorf(api.Forbidden, "%s is not available to tokens", what).WithHint("run lunarctl as root on a node").
		WithReason(api.NeedsRoot)
}

// checkBody refuses a body of the wrong size or type, if possible without reading it.
func (c *checkedRequest) checkBody(media string) error {
	if c.r.ContentLength == 0 {
		return nil
	}
	tooLarge := api.Errorf(api.TooLarge, "the request's body is larger than %s", api.FormatSize(api.MaxBody)).
		WithHint("only PUT /v1/uploads takes an image")
	if media != mediaBinary && c.r.ContentLength > api.MaxBody {
		return tooLarge
	}
	if given := c.r.Header.Get("Content-Type"); given != "" && media != "" {
		if kind, _, _ := mime.ParseMediaType(given); kind != media {
			return api.Errorf(api.MediaType, "%s does not take a body of the type %.100q", c.r.Pattern, given).
				WithHint("send Content-Type: %s", media)
		}
	}
	if coding := c.r.Header.Get("Content-Encoding"); coding != "" && coding != "identity" {
		return api.Errorf(api.MediaType, "the body has the encoding %.100q", coding).WithHint("send it uncompressed")
	}
	if media == mediaBinary {
		return nil
	}
	switch err := c.readBody(); {
	case err != nil:
		return err
	case len(c.body) > api.MaxBody:
		return tooLarge
	case media == "" && !slices.Contains([]string{"", "{}", "null"}, string(bytes.TrimSpace(c.body))):
		return api.Errorf(api.Invalid, "%s takes no body", c.r.Pattern).WithHint("its options belong in the query")
	}
	return nil
}

// readBody buffers the body. It reads one byte more than is allowed, so that an excess shows.
func (c *checkedRequest) readBody() error {
	data, err := io.ReadAll(io.LimitReader(c.r.Body, api.MaxBody+1))
	if refusal, ok := errors.AsType[*api.Error](err); ok {
		return refusal
	}
	if err != nil {
		return api.Errorf(api.Invalid, "the request's body was not received: %v", err)
	}
	c.setBody(data)
	c.addValue(sentBodyKey{}, data)
	return nil
}

func (c *checkedRequest) setBody(data []byte) {
	c.r = c.r.WithContext(c.r.Context()) // the HTTP server keeps its own request unchanged
	c.body, c.r.Body, c.r.ContentLength = data, io.NopCloser(bytes.NewReader(data)), int64(len(data))
}

func (c *checkedRequest) addValue(key, value any) {
	c.r = c.r.WithContext(context.WithValue(c.r.Context(), key, value))
}

// withBody makes a check of a request's body. It decodes as the route does, so that both see the
// same values.
func withBody[In any](check func(*checkedRequest, In) error) requestCheck {
	return func(c *checkedRequest) error {
		in, err := decode[In](nil, c.r)
		if err != nil {
			return err
		}
		c.setBody(c.body)
		return check(c, in)
	}
}
