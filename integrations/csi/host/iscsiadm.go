package host

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"
)

// Exit statuses of iscsiadm.
const (
	exitDatabase      = 6
	exitSessionExists = 15
	exitNoObjects     = 21
	exitAuthFailed    = 24
)

// Tests change these.
var (
	// databaseLock is a hard link that iscsiadm makes while it reads or writes one record. It outlives a
	// holder that is killed, and since open-iscsi 2.1.10 nobody breaks it.
	databaseLock = "/run/lock/iscsi/lock.write"
	// staleLockAge is when earlier versions break it.
	staleLockAge = 30 * time.Second
)

const (
	// iscsiadmLimit exceeds iscsiadm's own longest wait for that lock, so only a hung one is killed.
	iscsiadmLimit = 6 * time.Minute
	databaseTries = 3
)

// recordDatabase admits one user of open-iscsi's records at a time. iscsiadm walks the records of all
// targets, and fails if one vanishes meanwhile.
type recordDatabase struct {
	once sync.Once
	turn *semaphore.Weighted
}

// with calls do in its turn. The context of do is never canceled, so that no holder of databaseLock is killed.
func (db *recordDatabase) with(ctx context.Context, do func(context.Context) error) error {
	db.once.Do(func() { db.turn = semaphore.NewWeighted(1) })
	if err := db.turn.Acquire(ctx, 1); err != nil {
		return fmt.Errorf("%w: wait for other commands of iscsiadm: %w", ErrNotReady, err)
	}
	defer db.turn.Release(1)
	return do(context.WithoutCancel(ctx))
}

// iscsiadm runs one command in its turn.
func (in *Initiator) iscsiadm(ctx context.Context, args []string, accepted ...int) error {
	return in.database.with(ctx, func(ctx context.Context) error { return in.iscsiadmInTurn(ctx, args, accepted...) })
}

// iscsiadmInTurn repeats a command that another program on the machine has disturbed.
func (in *Initiator) iscsiadmInTurn(ctx context.Context, args []string, accepted ...int) (err error) {
	for range databaseTries {
		in.breakStaleLock(ctx, staleLockAge)
		err = in.runClientWithin(ctx, iscsiadmLimit, append([]string{"iscsiadm"}, args...), accepted...)
		if exitStatus(err) != exitDatabase {
			break
		}
	}
	return err
}

// breakStaleLock removes databaseLock if one holder keeps it for age. Each new holder changes the link's ctime.
func (in *Initiator) breakStaleLock(ctx context.Context, age time.Duration) {
	path, err := in.resolve(databaseLock)
	var first unix.Stat_t
	if err != nil || unix.Lstat(path, &first) != nil {
		return
	}
	released := func() error {
		var now unix.Stat_t
		if unix.Lstat(path, &now) == nil && now.Ctim == first.Ctim {
			return os.ErrExist
		}
		return nil
	}
	if poll(ctx, age, released) != nil && released() != nil {
		in.Log.Warn("removing the lock of a killed iscsiadm", "file", databaseLock, "error", os.Remove(path))
	}
}

// exitStatus returns the status of the program that caused err, or 0.
func exitStatus(err error) int {
	if e, ok := errors.AsType[*exec.ExitError](err); ok {
		return max(e.ExitCode(), 0)
	}
	return 0
}
