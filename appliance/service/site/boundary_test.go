package site

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/internal/eventually"
	"lunar/internal/limittest"
)

func TestLimitsOfPairing(t *testing.T) {
	limittest.Long(t)
	a, b := newCluster(t), newCluster(t)
	var token api.SiteToken
	create := func(r api.CreateSiteToken) (err error) {
		token, err = b.CreateSiteToken(t.Context(), r)
		return err
	}
	limittest.Max(t, maxTokenAddresses, "at most 16 addresses", func(n int) error {
		r := api.CreateSiteToken{Name: "unused"}
		for i := range n {
			r.Addresses = append(r.Addresses, fmt.Sprintf("%s.%s.invalid:3347", limittest.Name("a", i, 57), strings.Repeat("b", 57)))
		}
		return create(r)
	})
	if len(token.Addresses) != maxTokenAddresses || len(token.Token) >= 4096 { // the line of a terminal
		t.Errorf("%d addresses in %d characters", len(token.Addresses), len(token.Token))
	}
	withFolders := func(name string, count int) error {
		parents := "V/" + strings.Repeat(strings.Repeat("f", 200)+"/", 4)
		allow := limittest.Names(parents, count, len("V/")+maxFolder)
		return create(api.CreateSiteToken{Name: name, SiteRules: api.SiteRules{Allow: allow}})
	}
	limittest.Max(t, maxName, "1 to 32", func(n int) error { return withFolders(strings.Repeat("s", n), 0) })
	limittest.Max(t, maxAllowed, "at most 64", func(n int) error { return withFolders(strings.Repeat("s", maxName), n) })
	usable := token
	limittest.Fill(t, maxSites-2, "at most 32 sites", func(i int) error {
		return withFolders(limittest.Name("s", i, maxName), maxAllowed)
	})
	b.ahead.Store(int64(tokenLife - time.Minute))
	site, err := a.pair(strings.Repeat("b", maxName), usable)
	wantWell(t, site, err)
}

func TestLimitsOfMessages(t *testing.T) {
	limittest.Long(t)
	a, _ := pairedClusters(t)
	link := a.connect("b", "")
	limittest.Max(t, maxValues, "more than 500000 values", func(n int) error {
		_, err := Call[any](t.Context(), link, "/echo", make([]int, n))
		return err
	})
	for path, limit := range map[string]int{"/length": maxSmallMessage, "/large-length": MaxMessage} {
		limittest.Max(t, limit, api.FormatSize(int64(limit)), func(n int) error {
			text := strings.Repeat("x", n-len(`""`))
			got, err := Call[int](t.Context(), link, path, text)
			if err == nil && got != len(text) {
				t.Errorf("%d of %d bytes have arrived", got, len(text))
			}
			return err
		})
		limittest.Refused(t, announceCall(t, link, path, limit+1), api.FormatSize(int64(limit)))
	}
}

func TestLimitOfASitesConnections(t *testing.T) {
	limittest.Long(t)
	a, b := pairedClusters(t)
	key := a.records().Identity.Fingerprint
	awaitAccepted := func(want int) {
		eventually.True(t, fmt.Sprint(want, " connections"), func() bool {
			b.connections.mu.Lock()
			defer b.connections.mu.Unlock()
			return len(b.connections.sites[key].accepted) == want
		})
	}
	awaitAccepted(0)
	first := a.connect("b", "")
	limittest.Fill(t, maxSiteConnections-1, "may have at most 1024 connections", func(int) error {
		link, err := a.Connect(t.Context(), "b", "")
		if err == nil {
			t.Cleanup(link.Close)
		}
		return err
	})
	_, err := Call[whoAmI](t.Context(), first, "/who", "")
	must(t, err)
	first.Close()
	awaitAccepted(maxSiteConnections - 1)
	a.connect("b", "")
}

// announceCall sends only the head of a call, as a sender without a check of its own would, and returns the refusal.
func announceCall(t *testing.T, link *Link, path string, length int) error {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	body, sender := io.Pipe()
	context.AfterFunc(ctx, func() { _ = sender.Close() })
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, link.URL(path), body)
	must(t, err)
	r.ContentLength = int64(length)
	resp, err := link.Client().Do(r)
	must(t, err)
	defer resp.Body.Close()
	return link.Refusal(resp)
}
