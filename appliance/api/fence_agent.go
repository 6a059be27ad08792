package api

import (
	"context"
	"net/http"
)

// The power states that a standard fence agent reports.
const (
	PowerOn  = "on"
	PowerOff = "off"
)

// FenceTest is the result of testing a node's fence agent.
type FenceTest struct {
	Node    string `json:"node"`
	From    string `json:"from"`              // the node whose configuration was tested
	Agent   string `json:"agent,omitempty"`   // the program
	Power   string `json:"power,omitempty"`   // on or off; empty for a custom agent, which is not run
	Output  string `json:"output,omitempty"`  // the end of the agent's output
	Failure string `json:"failure,omitempty"` // empty if the test has passed
}

// TestFenceAgent tests the agent by which the asked node would fence the named node. It fences nothing.
func (c *clusterClient) TestFenceAgent(ctx context.Context, name string) (FenceTest, error) {
	return call[FenceTest](ctx, &c.requestSender, http.MethodPost, nodePath(name)+"/fence/test", nil)
}
