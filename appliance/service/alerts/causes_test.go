package alerts

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/alerts/alerttest"
)

func TestMailServersReasonIsKept(t *testing.T) {
	for code, want := range map[int]string{
		535: "lunar: 535 5.7.139 it is off",
		454: "temporarily unable to authenticate user lunar: 454",
	} {
		server := alerttest.Mail(t, alerttest.MailOptions{TLS: api.MailTLS, Mechanism: "PLAIN", NoLogin: code})
		expectOutcome(t, server.Settings, time.Minute, false, want)
	}
}

func TestWebhooksReasonIsKept(t *testing.T) {
	for body, want := range map[string]string{
		"no_service\n": "404 Not Found: no_service",
		`{"error":"no \/services\/s3cret-1 with s3cret+2"}`:               `{"error":"no \/***\/*** with ***"}`,
		"<html><style>p{}</style><h1>Blocked</h1>\n</html>":               "404 Not Found: Blocked",
		strings.Repeat("x", maxText-50) + strings.Repeat(" s3cret-1", 20): "x ***",
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", http.DetectContentType([]byte(body)))
			w.WriteHeader(http.StatusNotFound)
			_, _ = io.WriteString(w, body)
		}))
		c := api.SetAlertChannel{Type: api.AlertSlack, URL: server.URL + "/services/s3cret-1?sig=s3cret%2B2"}
		expectOutcome(t, c, time.Minute, false, want)
		server.Close()
	}
}

func TestOnlyTemporaryRefusalsAreDeferred(t *testing.T) {
	c := alerttest.Mail(t, alerttest.MailOptions{TLS: api.MailPlain}).Settings
	c.To = append(c.To, alerttest.BadAddress, alerttest.BusyAddress)
	got := sendWithin(t.Context(), time.Minute, c, messageOf("x"))
	if !got.Accepted || !slices.Equal(got.Deferred, []string{alerttest.BusyAddress}) {
		t.Errorf("%+v", got)
	}
}

// greylist runs a planner for two recipients, of which the server puts "b" off for a time. It returns the texts
// that each got, and the number of mails that were tried.
func greylist(putOff, total time.Duration) (got map[string]string, tries int) {
	s, j := newSimulation(), &alertJournal{}
	got, began := map[string]string{}, s.now
	send := func(m api.AlertMessage, to []string, _ int) (out deliveryResult) {
		if tries++; to == nil {
			to = []string{"a", "b"}
		}
		for _, name := range to {
			if name == "b" && s.now.Sub(began) < putOff {
				out.Deferred, out.Failure = []string{name}, "450"
				continue
			}
			out.Accepted = true
			for _, a := range m.Alerts {
				got[name] += a.Text
			}
		}
		return out
	}
	for ; s.now.Sub(began) < total; s.now = s.now.Add(simStep) {
		problems := []api.Problem{{Key: "1", Health: api.HealthWarning, Text: "1"}}
		if s.now.Sub(began) > 10*time.Minute {
			problems = append(problems, api.Problem{Key: "2", Health: api.HealthWarning, Text: "2"})
		}
		s.planner.update(j, s.channels)
		s.planner.observe(j, problems, nil, s.now)
		for _, d := range s.planner.due(j, s.channels, s.now) {
			d.run(send)
			s.planner.finish(d, s.now)
		}
	}
	got["failure"] = j.failure(s.channels[0])
	return got, tries
}

func TestDeferredRecipientGetsTheAlertLater(t *testing.T) {
	for _, putOff := range []time.Duration{time.Minute, time.Hour} {
		if got, _ := greylist(putOff, 2*time.Hour); fmt.Sprint(got) != "map[a:12 b:12 failure:]" {
			t.Errorf("put off for %v: %v", putOff, got)
		}
	}
}

func TestDeferredRecipientIsGivenUp(t *testing.T) {
	got, tries := greylist(3*deferLimit, 2*deferLimit)
	if most := int(deferLimit/(retryDelays*simDelay)) + 2*retryDelays; got["a"] != "12" || tries > most {
		t.Errorf("%v after %d tries", got, tries)
	}
}
