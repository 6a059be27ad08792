package model

import (
	"fmt"
	"slices"
	"time"
)

// role is a kind of worker.
type role struct {
	perNode bool          // one is at home on each node; otherwise they use any
	count   int           // if not perNode
	pause   time.Duration // between two operations
}

var (
	database = &role{perNode: true, pause: 15 * time.Millisecond} // overwrites the same few blocks
	guest    = &role{perNode: true, pause: 50 * time.Millisecond} // sends all kinds of commands
	chainer  = &role{count: 1}
	operator = &role{count: 2, pause: 700 * time.Millisecond}
	resetter = &role{count: 1, pause: time.Second} // a role of its own, since a reset waits for a lost node

	// administrator has no worker of its own. The one that injects the faults does its operations, alone.
	administrator = &role{}

	roles = []*role{database, guest, chainer, operator, resetter}
)

// operation is something that workers of one role do, weight times in each round.
type operation struct {
	name   string
	role   *role
	weight int
	do     func(*worker) error
}

var operations = []operation{
	{"overwrite", database, 5, (*worker).overwrite},
	{"read overwritten", database, 1, (*worker).readOverwritten},
	{"chain", chainer, 1, (*worker).extendChain},

	{"READ", guest, 24, (*worker).readSome},
	{"reread", guest, 8, (*worker).reread},
	{"GET LBA STATUS", guest, 12, (*worker).askForHoles},
	{"SYNCHRONIZE CACHE", guest, 4, (*worker).flush},
	{"write cache off", guest, 1, switchWriteCache(false)},
	{"write cache on", guest, 1, switchWriteCache(true)},
	{"WRITE", guest, 16, anywhere((*worker).write)},
	{"UNMAP", guest, 6, anywhere((*worker).unmap)},
	{"WRITE SAME", guest, 3, anywhere((*worker).writeSame)},
	{"WRITE SAME with UNMAP", guest, 3, anywhere((*worker).writeZeroes)},
	{"COMPARE AND WRITE", guest, 4, (*worker).compareAndWrite},
	{"miscompare", guest, 1, (*worker).miscompare},
	{"EXTENDED COPY", guest, 4, (*worker).copyBetween},
	{"overlapping EXTENDED COPY", guest, 2, (*worker).copyWithin},
	{"ABORT TASK", guest, 4, (*worker).abortAndOverwrite},
	{resetName, resetter, 1, (*worker).resetAndOverwrite},

	{"write bytes to the file", operator, 4, (*worker).writeBytes},
	{"copy between files", operator, 3, (*worker).copyBetweenFiles},
	{"snapshot", operator, 3, (*worker).snapshotSome},
	{"write beside shared blocks", operator, 2, (*worker).writeBesideShared},
	{"read across a snapshot", operator, 1, (*worker).readAcrossSnapshot},
	{"stream after a snapshot", operator, 2, (*worker).streamAfterSnapshot},
	{"delete snapshot", operator, 2, (*worker).deleteSomeSnapshot},
	{"change the snapshot format", operator, 2, (*worker).changeFormat},
	{"convert snapshots", operator, 1, (*worker).convert},
	{"revert", operator, 1, (*worker).revert},
	{"clone image", operator, 1, (*worker).cloneImage},
	{"clone snapshot", operator, 1, (*worker).cloneSnapshot},
	{"change a cached clone", operator, 2, (*worker).changeCachedClone},
	{"grow", operator, 1, (*worker).grow},
	{"shrink", operator, 1, (*worker).shrink},
	{"map again", operator, 1, (*worker).mapAgain},
	{"defragment", operator, 2, (*worker).defragment},
	{"heal", operator, 1, (*worker).heal},
	{"change the unit", operator, 2, (*worker).changeUnit},
	{"backup", operator, 2, (*worker).backUp},
	{"restore", operator, 1, (*worker).restore},
	{"restore in place", operator, 1, (*worker).restoreInPlace},
	{"backup of clones", operator, 1, (*worker).backUpClones},
	{"pin and map a backup", operator, 1, (*worker).pinAndMapBackup},
	{"delete backups", operator, 1, (*worker).deleteCopies},
	{"fill the volume", operator, 1, (*worker).fillVolume},

	{ejectName, administrator, 1, alone((*worker).ejectAndAdd)},
	{replaceName, administrator, 1, alone((*worker).replaceAndRestore)},
}

func operationNamed(name string) operation {
	return operations[slices.IndexFunc(operations, func(o operation) bool { return o.name == name })]
}

// work does the operations of a role, shuffled in each round, until stop is closed.
func (w *worker) work(as *role, stop <-chan struct{}) {
	defer w.logOut()
	var round []operation
	for _, o := range operations {
		if o.role == as && !slices.Contains(w.omitted, o.name) {
			round = append(round, slices.Repeat([]operation{o}, o.weight)...)
		}
	}
	for len(round) > 0 {
		for _, o := range shuffled(w.random, round) {
			select {
			case <-stop:
				return
			case <-w.ctx.Done():
				return
			case <-time.After(as.pause):
				w.perform(o)
			}
		}
	}
}

func (w *worker) perform(o operation) {
	turn := w.turns.RLocker()
	if o.role == administrator {
		turn = &w.turns
		w.logf("%s", o.name)
	}
	turn.Lock()
	defer turn.Unlock()
	err := o.do(w)
	w.tally.count(o.name, err)
	if !tolerable(err) {
		w.fail(fmt.Errorf("%s: %w", o.name, err))
	}
}

// catchUp repeats the operations that have not succeeded yet: a short run ends before a round does.
// The chain has only one writer, and the administrator has times of its own.
func (w *worker) catchUp() {
	const tries = 300
	for range tries {
		for _, o := range operations {
			if w.tally.successes(o.name) == 0 && w.ctx.Err() == nil && o.role != chainer && o.role != administrator {
				w.perform(o)
				w.sleep(retryPause)
			}
		}
	}
}
