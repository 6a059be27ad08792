package labtest

import (
	"fmt"
	"regexp"
	"strings"

	"lunar/appliance/test/lab"
)

// TryCtl runs lunarctl on the node Via. It splits the formatted line at spaces.
func (c *Cluster) TryCtl(format string, args ...any) (string, error) {
	return c.Via.Ctl(c.Ctx, strings.Fields(fmt.Sprintf(format, args...))...)
}

// Ctl is TryCtl for a command that must succeed.
func (c *Cluster) Ctl(format string, args ...any) string {
	c.T.Helper()
	out, err := c.TryCtl(format, args...)
	c.Check(err)
	return out
}

// Refuses is TryCtl for a command that must fail with a message that contains text.
func (c *Cluster) Refuses(text, format string, args ...any) {
	c.T.Helper()
	line := fmt.Sprintf(format, args...)
	out, err := c.TryCtl("%s", line)
	if err == nil {
		c.T.Fatalf("%s has succeeded: %s", line, out)
	}
	_, message, _ := strings.Cut(err.Error(), "exit status") // the error begins with the command line
	if !strings.Contains(message, text) {
		c.T.Fatalf("got %v, want a refusal with %q", err, text)
	}
	c.T.Logf("%s:%s", line, message)
}

// AwaitOutput repeats a command on a node until its output or its error matches a pattern.
func (c *Cluster) AwaitOutput(n *lab.ClusterNode, command, pattern string) {
	c.T.Helper()
	want := regexp.MustCompile(pattern)
	c.Await("the output of "+command, func() error {
		out, err := n.Ctl(c.Ctx, strings.Fields(command)...)
		if text := fmt.Sprint(out, err); !want.MatchString(text) {
			return fmt.Errorf("no match for %q in: %s", pattern, text)
		}
		c.Logf("lunarctl %s\n%s", command, out)
		return nil
	})
}
