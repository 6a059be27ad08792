package mux

import (
	"os"
	"testing"

	"lunar/internal/mutants"
)

// simulationMutants break the rules that TestSimulation checks.
var simulationMutants = []mutants.Mutant{
	mutants.New("an abandoned change closes its stream", "sweep.go", "r.pending.kind.isChange() ||", "!BROKEN && $0"),
	mutants.New("an abandoned call completes once", "sweep.go", "s.sent[cookie] = r", "if !BROKEN { $0 }"),
	mutants.New("Drain waits for the confirmation", "stream.go", "kindDrain && s.open", "kindDrain && (BROKEN || s.open)"),
	mutants.New("a sent call is not unsent", "stream.go", "r.pending.finish(unanswered(cause))",
		"if BROKEN { cause = unsent(cause) }; $0"),
	mutants.New("a reset returns the window", "stream.go", "s.charge(-s.used)", "if !BROKEN { $0 }"),
	mutants.New("a stream waits for earlier operations", "served.go", "return s.idle",
		"if BROKEN { return s.ctx.Done() }; $0"),
	mutants.New("the stated deadline counts", "server_request.go", "h.deadline == 0", "BROKEN || $0"),
	mutants.New("a lost connection frees its replies", "server_conn.go", "if c.conn.broken {", "if !BROKEN && c.conn.broken {"),
	mutants.New("a skipped payload counts as a record", "conn.go", "c.in.advance(length - tagSize)", "if !BROKEN { $0 }"),
}

// scenarioMutants break the rules that need a certain order of events.
var scenarioMutants = []mutants.Mutant{
	mutants.New("a close drops unsent data", "lane.go", "s, err := l.Attach(fd)",
		"if BROKEN { _ = unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{}) }; $0"),
	mutants.New("silence resets the connection", "sweep.go", "c.receives == receives", "!BROKEN && $0"),
	mutants.New("an acknowledgement keeps the connection", "client_conn.go", "h.stream == cc.cancelled", "!BROKEN && $0"),
	mutants.New("no write starts after a reset", "server_conn.go", "c.conn.socket.peerHasClosed()", "!BROKEN && $0"),
	mutants.New("a new stream checks the certificate", "server_conn.go", "time.Since(c.verified) < verifyInterval", "BROKEN || $0"),
	mutants.New("a late change is not sent", "stream.go", "return errLate", "if !BROKEN { $0 }"),
	mutants.New("each record has its own nonce", "cipher.go", "c.record++", "if !BROKEN { $0 }"),
}

func TestMutantsFit(t *testing.T) {
	mutants.Apply(t, simulationMutants)
	mutants.Apply(t, scenarioMutants)
}

func TestMutants(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it builds programs: make suite NAME=model")
	}
	mutants.Hunt(t, simulationMutants, `(violation:|leak of) .*`, "LUNAR_SEEDS=100", "-test.run=^TestSimulation$")
	mutants.Hunt(t, scenarioMutants, `--- FAIL: .*`, "LUNAR_SEEDS=", "-test.failfast",
		"-test.run=Silence|AbandonedWrite|BeforeAReset|Revoked|Deadlines|DamagedRecord|CloseDrops")
}
