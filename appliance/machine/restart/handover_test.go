package restart

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"lunar/appliance/api"
)

// TestHandOverCutShort cancels the hand-over before a reboot during the drain. The node must be
// resumed at once or, if lunard refuses, after the next boot.
func TestHandOverCutShort(t *testing.T) {
	for name, refuse := range map[string]bool{"resumed": false, "refused": true} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			var mu sync.Mutex
			var calls []string
			mux := http.NewServeMux()
			mux.HandleFunc("GET /v1/cluster", func(w http.ResponseWriter, _ *http.Request) {
				_ = json.NewEncoder(w).Encode(api.Cluster{ID: "c", Node: "n1", Nodes: []api.Node{{Name: "n1"}, {Name: "n2"}}})
			})
			mux.HandleFunc("POST /v1/", func(w http.ResponseWriter, r *http.Request) {
				_, _ = io.Copy(io.Discard, r.Body)
				mu.Lock()
				calls = append(calls, filepath.Base(r.URL.Path))
				first := len(calls) == 1
				mu.Unlock()
				if first { // the drain: it hangs until the client has gone
					cancel()
					<-r.Context().Done()
				} else if refuse {
					w.WriteHeader(http.StatusServiceUnavailable)
				}
			})
			node := Node{Client: serveFakeNode(t, mux), Dir: t.TempDir()}
			mark := filepath.Join(node.Dir, "resume")
			if _, err := node.HandOver(ctx, false); err == nil {
				t.Error("no error")
			}
			mu.Lock()
			defer mu.Unlock()
			if !slices.Equal(calls, []string{"drain", "resume"}) {
				t.Errorf("lunard got the orders %v", calls)
			}
			if _, err := os.Stat(mark); errors.Is(err, fs.ErrNotExist) == refuse {
				t.Errorf("the order to resume after the next boot: %v", err)
			}
		})
	}
}

func TestNoRestartWhileTheClusterIsUnknown(t *testing.T) {
	node := Node{Dir: t.TempDir(), Client: serveFakeNode(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(api.Cluster{ID: "c", Node: "n1", Reason: "no leader"})
	}))}
	if _, err := node.HandOver(t.Context(), false); api.CodeOf(err) != api.Unavailable {
		t.Errorf("without a database: %v", err)
	}
	node.Client = api.NewClient(filepath.Join(node.Dir, "none"))
	defer node.Client.Close()
	if _, err := node.HandOver(t.Context(), false); err != nil {
		t.Errorf("without lunard: %v", err)
	}
}

// serveFakeNode starts a fake node with handler h and returns a client for it.
func serveFakeNode(t *testing.T, h http.Handler) *api.Client {
	t.Helper()
	socket := filepath.Join(t.TempDir(), "s")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: h}
	var wg sync.WaitGroup
	wg.Go(func() { _ = server.Serve(l) })
	client := api.NewClient(socket)
	t.Cleanup(func() { client.Close(); _ = server.Close(); wg.Wait() })
	return client
}
