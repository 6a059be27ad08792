package nbddev

import (
	"crypto/rand"
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// CreatorState is the state of the process that created a leg.
type CreatorState int

// The states of a creator.
const (
	// CreatorRunning includes a stopped process, which may continue.
	CreatorRunning CreatorState = iota
	// CreatorKilled runs no more of its code, but a thread that waits for a leg can keep it from exiting.
	CreatorKilled
	CreatorGone
)

// The fields of proc_pid_stat(5), counted from the one after the name.
const (
	statState   = 0
	statFlags   = 6
	statThreads = 17
	statStart   = 19
	statSignals = 28
)

// flagExiting is the kernel's PF_EXITING.
const flagExiting = 0x4

// newSerial names this process by its ID and its start time, because IDs are reused.
func newSerial() (string, error) {
	pid, stat, err := readStat("self")
	if err != nil {
		return "", err
	}
	return pid + "-" + stat[statStart] + "-" + rand.Text(), nil
}

// Creator returns the state of the process that created the leg. A process in another PID namespace counts as gone.
func (l Leg) Creator() CreatorState {
	pid, rest, _ := strings.Cut(l.serial, "-")
	start, _, _ := strings.Cut(rest, "-")
	_, stat, err := readStat(pid)
	if err != nil || stat[statStart] != start || stat[statState] == "Z" && stat[statThreads] == "1" {
		return CreatorGone
	}
	// The main thread of a Go program ends only with the process. Every fatal event gives it a pending SIGKILL.
	flags, _ := strconv.ParseUint(stat[statFlags], 10, 64)
	signals, _ := strconv.ParseUint(stat[statSignals], 10, 64)
	if flags&flagExiting != 0 || signals&(1<<(unix.SIGKILL-1)) != 0 {
		return CreatorKilled
	}
	return CreatorRunning
}

func readStat(process string) (pid string, fields []string, err error) {
	content, err := os.ReadFile("/proc/" + process + "/stat")
	if err != nil {
		return "", nil, err
	}
	text := string(content)
	pid, _, _ = strings.Cut(text, " ")
	fields = strings.Fields(text[strings.LastIndexByte(text, ')')+1:])
	if len(fields) <= statSignals {
		return "", nil, fmt.Errorf("/proc/%s/stat has only %d fields", process, len(fields))
	}
	return pid, fields, nil
}
