package daemon

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"

	"github.com/coreos/go-systemd/v22/journal"
	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/config"
	"lunar/appliance/internal/webproxy"
	"lunar/appliance/node/fence/guard"
	"lunar/appliance/node/mirror"
	"lunar/appliance/service/snapshot/hook"
	"lunar/datapath/gate/gateproc"
)

// The exit codes of lunard.
const (
	exitOK     = 0
	exitFailed = 1
	exitUsage  = 2
	exitConfig = 78 // EX_CONFIG: a restart would not help
)

var errUsage = errors.New("wrong usage")

// commandOptions holds lunard's command line.
type commandOptions struct {
	config         string
	configWasGiven bool
	state, socket  string
	check, version bool
	restore        string
	from, envFile  string
	force, leave   bool
	accept         bool
}

// Command runs lunard with its arguments until SIGTERM or SIGINT, and returns its exit code. The
// second signal makes the stop quick.
func Command(args []string, stdout, stderr io.Writer) int {
	guard.Main()    // returns, unless this process is the guard
	gateproc.Main() // returns, unless this process runs the gates of mirrors
	hook.Main()     // returns, unless this process is a hook's keeper
	webproxy.Unset()
	o, err := parseFlags(args, stderr)
	switch {
	case errors.Is(err, flag.ErrHelp):
		return exitOK
	case err != nil:
		return exitUsage
	case o.version:
		v := api.BuildVersion()
		_, _ = fmt.Fprintln(stdout, "lunard", v.Version, v.Commit, v.Go)
		return exitOK
	}
	c, err := o.load()
	if err != nil {
		_, _ = fmt.Fprintln(stderr, "lunard:", err)
		if o.check || o.leave || o.restore != "" {
			return exitFailed
		}
		return exitConfig
	}
	if o.check {
		_, _ = fmt.Fprintln(stdout, "the configuration is valid")
		return exitOK
	}
	if o.leave {
		return leaveOffline(c, stdout, stderr)
	}
	if o.accept {
		return acceptDatabase(context.Background(), c, stdout, stderr)
	}
	if o.restore != "" {
		return restoreFile(context.Background(), c, &o, stdout, stderr)
	}
	if err := run(c, newLogger(c.Log, c.Node.Name, stderr)); err != nil {
		_, _ = fmt.Fprintln(stderr, "lunard:", err)
		return exitFailed
	}
	return exitOK
}

func parseFlags(args []string, stderr io.Writer) (commandOptions, error) {
	var o commandOptions
	f := flag.NewFlagSet("lunard", flag.ContinueOnError)
	f.SetOutput(stderr)
	f.StringVar(&o.config, "config", config.DefaultPath, "configuration `FILE`")
	f.StringVar(&o.state, "state-dir", "", "state `DIRECTORY`, overriding the configuration")
	f.StringVar(&o.socket, "socket", "", "`PATH` of the control API's socket, overriding the configuration")
	f.BoolVar(&o.check, "check", false, "check the configuration and exit")
	f.BoolVar(&o.version, "version", false, "print the version and exit")
	f.StringVar(&o.restore, "restore", "",
		"replace this node's cluster database with a saved `FILE`, and exit; see lunarctl cluster restore")
	f.StringVar(&o.from, "from", "", "with --restore: the `DESTINATION` at which a schedule has saved the file")
	f.StringVar(&o.envFile, "env-file", "", "with --from: the `FILE` with the destination's variables")
	f.BoolVar(&o.leave, "leave", false, "forget the cluster, which has evicted this node, and exit; see lunarctl cluster leave")
	f.BoolVar(&o.accept, "accept-database", false, "accept an older state to which the external etcd of "+
		"cluster.endpoints was restored, and exit; run on one node, with lunard stopped on all nodes")
	f.BoolVar(&o.force, "force", false,
		"with --restore: overwrite even the database of another cluster, or of a standalone node")
	if err := f.Parse(args); err != nil {
		return o, err
	}
	f.Visit(func(g *flag.Flag) { o.configWasGiven = o.configWasGiven || g.Name == "config" })
	if f.NArg() > 0 {
		_, _ = fmt.Fprintf(stderr, "lunard: unexpected argument %q\n", f.Arg(0))
		f.Usage()
		return o, errUsage
	}
	return o, nil
}

// load reads the configuration. The default file may be missing, but one given by --config may not.
func (o *commandOptions) load() (config.Config, error) {
	c, err := config.Load(o.config, !o.configWasGiven)
	if err != nil {
		return c, err
	}
	if o.state != "" {
		c.StateDir = o.state
	}
	if o.socket != "" {
		c.Socket = o.socket
	}
	if !config.NamesNode(o.config) {
		if err := useStoredName(&c); err != nil {
			return c, err
		}
	}
	if bad := c.Validate(); bad != nil {
		bad.File = "command line"
		return c, bad
	}
	return c, nil
}

// newLogger returns a logger that writes to w. If w leads to the journal, it sends structured
// records there instead of text.
func newLogger(l config.Log, node string, w io.Writer) *slog.Logger {
	o := &slog.HandlerOptions{Level: l.SlogLevel()}
	if l.Format == "json" {
		return slog.New(slog.NewJSONHandler(w, o))
	}
	if toJournal, err := journal.StderrIsJournalStream(); err == nil && toJournal && w == os.Stderr {
		return slog.New(&journalHandler{
			level: l.SlogLevel(), send: journal.Send, unit: os.Getenv(volumeUnitEnv), fields: map[string]string{"NODE": node},
		})
	}
	return slog.New(slog.NewTextHandler(w, o))
}

// run serves until the first signal, or a shutdown of the cluster, and then stops the daemon. A second signal shortens the stop.
func run(c config.Config, log *slog.Logger) error {
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, unix.SIGTERM, unix.SIGINT)
	defer signal.Stop(signals)
	ctx, hurry := context.WithCancel(context.Background())
	defer hurry()
	stop := make(chan struct{})
	ended := make(chan struct{})
	defer func() { hurry(); <-ended }()
	go func() {
		defer close(ended)
		awaitSignals(ctx, signals, stop, hurry, log)
	}()
	protectFromWriteback(log)
	shortenLogReplay(log)
	mirror.DisconnectOrphans(ctx, c.Storage, log)
	d, err := openUntil(ctx, c, log, stop)
	if errors.Is(err, errStopped) {
		return nil
	}
	if err != nil {
		return err
	}
	d.Ready()
	select {
	case <-stop:
	case <-d.stopper.requested:
	}
	if failure := d.stopper.failure.Load(); failure != nil {
		return errors.Join(*failure, d.Close(ctx))
	}
	return d.Close(ctx)
}

// awaitSignals closes stop at the first signal and calls hurry at the second.
func awaitSignals(ctx context.Context, signals <-chan os.Signal, stop chan<- struct{}, hurry func(), log *slog.Logger) {
	select {
	case s := <-signals:
		log.Info("stopping; a second signal makes it quick", "signal", s.String())
		close(stop)
	case <-ctx.Done():
		return
	}
	select {
	case s := <-signals:
		log.Warn("stopping quickly", "signal", s.String())
		hurry()
	case <-ctx.Done():
	}
}
