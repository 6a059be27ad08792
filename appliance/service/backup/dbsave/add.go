package dbsave

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/retention"
)

// maxChecked bounds the earlier files that Add reads.
const maxChecked = 8

// Series names the files that one retention counts.
type Series struct {
	ID        string // any text that no other series has
	Keep      retention.Policy
	Zone      *time.Location
	Continues bool // the destination should have files of it, and else may be a disk that is not mounted
	Extra     bool // the new file is an extra copy, and nothing expires
}

// Result says what Add has done.
type Result struct {
	File     string // relative to the destination
	Expired  int
	Warnings []string
}

func folderOf(seriesID string) string {
	return fmt.Sprintf("%s%.8x", folderPrefix, sha256.Sum256([]byte(seriesID)))
}

// Try checks, without changing anything, that Add could write to the destination with this password.
func (dest Destination) Try(ctx context.Context, seriesID string) error {
	folder := folderOf(seriesID)
	if err := destination.Try(ctx, dest.Store, ""); err != nil || !dest.Options.Encrypt || dest.Store.Encrypts(folder) {
		return err
	}
	earlier, _, err := dest.list(ctx, folder)
	if err != nil {
		return err
	}
	return dest.checkPassword(ctx, earlier)
}

// Add stores a saved database and verifies it. Only then it deletes those that have expired.
func (dest Destination) Add(ctx context.Context, series Series, data []byte, taken time.Time) (r Result, err error) {
	if err := members.CheckSave(bytes.NewReader(data)); err != nil {
		return r, err
	}
	folder := folderOf(series.ID)
	earlier, _, err := dest.list(ctx, folder)
	if err != nil {
		return r, err
	}
	if series.Continues && len(earlier) == 0 {
		return r, api.Errorf(api.NotFound, "destination %s has none of the databases that were saved earlier",
			dest.Options.Location)
	}
	number := int64(1)
	if len(earlier) > 0 {
		number += earlier[len(earlier)-1].number
	}
	name := fmt.Sprintf("%s/%s-%d", folder, taken.UTC().Format(timeLayout), number)
	if r.File = name + plainSuffix; dest.Options.Encrypt && !dest.Store.Encrypts(folder) {
		r.File = name + sealedSuffix
		if err := dest.checkPassword(ctx, earlier); err != nil {
			return r, err
		}
		r.Warnings = dest.Options.PasswordWarnings()
		if data, err = destination.SealFile(dest.Options, r.File, data); err != nil {
			return r, err
		}
	}
	if err := dest.Store.Claim(ctx, folder); err != nil {
		return r, err
	}
	if _, err := destination.PutBytes(ctx, dest.Store, r.File, data); err != nil {
		return r, err
	}
	if series.Extra {
		series.Keep = retention.Policy{}
		if _, err := destination.PutBytes(ctx, dest.Store, r.File+extraSuffix, []byte(extraText)); err != nil {
			return r, err
		}
	}
	err = dest.expire(ctx, series, folder, dest.findDamaged(ctx, earlier, &r), &r)
	return r, err
}

// findDamaged reads the newest earlier files, back to a good one. A failed run may have left one that was
// never verified, and that must not take a good one's place in the retention. It marks what it finds, for later runs.
func (dest Destination) findDamaged(ctx context.Context, earlier []savedFile, r *Result) (damaged []string) {
	for _, f := range slices.Backward(earlier[max(0, len(earlier)-maxChecked):]) {
		if len(f.marks) > 0 {
			continue
		}
		_, err := dest.read(ctx, f)
		if err != nil {
			r.Warnings = append(r.Warnings, fmt.Sprintf("the earlier %s cannot be restored: %v", f.Name, err))
		}
		if !isDamage(err) {
			break
		}
		damaged = append(damaged, f.Name)
		if _, err := destination.PutBytes(ctx, dest.Store, f.Name+markSuffix, []byte(markText)); err != nil {
			r.Warnings = append(r.Warnings, fmt.Sprintf("the damage of %s cannot be recorded: %v", f.Name, err))
		}
	}
	return damaged
}

// keptOf returns the files that the retention keeps among all files, or among the good ones. One bad read may have
// condemned a good file, so damage never makes a file expire sooner.
func (series Series) keptOf(files []savedFile, damaged []string) map[destination.Entry]bool {
	isDamaged := func(f savedFile) bool { return len(f.marks) > 0 || slices.Contains(damaged, f.Name) }
	kept := map[destination.Entry]bool{}
	for _, counted := range [][]savedFile{files, slices.DeleteFunc(slices.Clone(files), isDamaged)} {
		var made []time.Time
		var extra []bool
		for _, f := range counted {
			made = append(made, f.taken)
			extra = append(extra, len(f.extra) > 0)
		}
		for i, keep := range series.Keep.KeepWithExtra(made, extra, series.Zone) {
			kept[counted[i].Entry] = kept[counted[i].Entry] || keep
		}
	}
	return kept
}

// expire deletes what the retention does not keep of the files up to r.File.
func (dest Destination) expire(ctx context.Context, series Series, folder string, damaged []string, r *Result) error {
	files, unwanted, err := dest.list(ctx, folder)
	if err != nil {
		return err
	}
	own := slices.IndexFunc(files, func(f savedFile) bool { return f.Name == r.File })
	if own < 0 {
		return api.Errorf(api.Failed, "destination %s does not list %s, although it accepted the file",
			dest.Options.Location, r.File)
	}
	kept := series.keptOf(files[:own+1], damaged)
	for _, f := range files[:own+1] {
		if !kept[f.Entry] {
			unwanted = append(append(unwanted, f.Entry), f.marks...)
			unwanted = append(unwanted, f.extra...)
			r.Expired++
		}
	}
	if err = dest.Store.Delete(ctx, unwanted); err != nil {
		r.Expired = 0
	}
	if err != nil && !errors.Is(err, destination.ErrLocked) { // then they go with a later run
		r.Warnings = append(r.Warnings, fmt.Sprintf("expired copies were not deleted: %v", err))
	}
	return nil
}
