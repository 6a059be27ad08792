package diskfile

import (
	"context"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"lunar/appliance/api"
	"lunar/internal/memory"
)

// ImportRequest holds the arguments of Import.
type ImportRequest struct {
	Path   string // of a file or a block device on this machine; or the name of a file in Folder
	Folder Folder // nil on this machine, where files are unpacked in $TMPDIR or /var/tmp
	Format Format // of the disk; "" lets the content tell
	Disk   int    // one disk of an OVA, from 1; 0 for all

	// Target gives Image, Thick and Force. The second disk of NAME.img becomes NAME-2.img.
	Target api.Transfer
	// Transfer works as api.Client.Transfer does. It is called for each disk, and for trials that are dropped.
	Transfer func(context.Context, api.Transfer, func(context.Context, api.TransferPoint) error) (api.Image, error)

	// The remaining fields may be nil.
	Free   func(context.Context) (int64, error) // returns the bytes that the volume has left
	Notice func(text string)                    // is told what is found, and what takes long
	User   *syscall.Credential                  // as whom qemu-img runs; only with a Folder
	Memory *memory.Budget                       // for windows and spans; only with a Folder

	// Converter, if set, is the socket of the service that runs qemu-img, in place of User. Only with a Folder.
	Converter string
}

// ImportResult describes the images that Import has made, each with its warnings.
type ImportResult struct {
	api.Image
	FurtherDisks []api.Image `json:"furtherDisks,omitempty"` // of an OVA
	Format       Format      `json:"-"`                      // of the first disk
}

// importJob is one attempt of Import.
type importJob struct {
	ImportRequest
	local *localFolder // nil if the caller gave the Folder
	tried bool         // the node would make the first image

	reservation *memory.Reservation // nil without Memory
	spanMemory  int64               // bytes that the open disks keep

	stored []File // by this and earlier attempts, which all store the same files in the same order
	stores int    // files of stored that this attempt has reached

	members []string // of the archive that is imported, as its main member names them; nil for any other file
	listed  []string // the Folder's names, once neighbors has read them

	warnings []string // about the wrapping; the first disk reports them
}

// neighbors returns the sorted names of the files beside the file that is read, in its folder or its archive.
func (j *importJob) neighbors() ([]string, error) {
	if j.members != nil {
		slices.Sort(j.members)
		return j.members, nil
	}
	if j.listed == nil {
		names, err := j.Folder.Names()
		if err != nil {
			return nil, err
		}
		j.listed = slices.Sorted(slices.Values(names))
	}
	return j.listed, nil
}

// Import makes an image of each disk in a file. It checks all of them first. An image appears, or replaces
// another, only when it is complete.
func Import(ctx context.Context, r ImportRequest) (result ImportResult, err error) {
	if r.Memory == nil {
		return (&importJob{ImportRequest: r}).run(ctx)
	}
	var stored []File
	err = r.Memory.Run(ctx, func(reservation *memory.Reservation) (err error) {
		j := &importJob{ImportRequest: r, reservation: reservation, stored: stored}
		result, err = j.run(ctx)
		stored = j.stored
		return err
	})
	return result, explainBusy(r.Path, err)
}

// run reserves memory only while it opens the disks, so it never restarts after it has made an image.
func (j *importJob) run(ctx context.Context) (ImportResult, error) {
	defer j.close()
	disks, err := j.open(ctx)
	if err != nil {
		return ImportResult{}, err
	}
	j.keepOnlySpans()
	tool, err := Find()
	if err != nil {
		return ImportResult{}, err
	}
	tool.user, tool.converter = j.User, j.Converter
	targets, err := j.plan(ctx, tool, disks)
	if err != nil {
		return ImportResult{}, err
	}
	var images []api.Image
	for i, disk := range disks {
		image, err := j.copyThin(ctx, tool, disk, targets[i])
		if err != nil {
			return ImportResult{}, explainPartial(err, images, disk.number, targets[i].Image)
		}
		images = append(images, image)
	}
	return ImportResult{Image: images[0], FurtherDisks: images[1:], Format: disks[0].format}, nil
}

func (j *importJob) close() {
	if j.local != nil {
		j.local.close()
	}
}

// open returns the disks that are asked for, at least one.
func (j *importJob) open(ctx context.Context) ([]*sourceDisk, error) {
	c, err := j.openMain()
	if err != nil {
		return nil, err
	}
	disks, err := j.unwrap(ctx, c, siblingsIn(j.Folder), false)
	if e, ok := errors.AsType[*api.Error](err); ok {
		adviseJoining(c.base, e)
	}
	if err == nil {
		disks[0].warnings = append(disks[0].warnings, j.warnings...)
	}
	return disks, err
}

func (j *importJob) openMain() (c *fileContent, err error) {
	if j.Folder == nil {
		j.local, c, err = openLocal(j.Path)
		j.Folder = j.local
		return c, err
	}
	if c, err = siblingsIn(j.Folder)(j.Path); c == nil && err == nil {
		err = api.Errorf(api.NotFound, "there is no file %s", j.Path)
	}
	return c, err
}

// unwrap finds the disks in a file, which is a member of an archive or not.
func (j *importJob) unwrap(
	ctx context.Context, c *fileContent, open siblingOpener, isMember bool,
) (_ []*sourceDisk, err error) {
	if chunkPattern.MatchString(c.base) {
		if c, _, err = joinChunks(c, open); err != nil {
			return nil, err
		}
	}
	if c, err = j.unpackUnambiguous(ctx, c); err != nil {
		return nil, err
	}
	head, err := c.read(0, sector)
	if err != nil {
		return nil, err
	}
	if !isMember && fileHead(head).isTar() && j.mayBe(c, ".ova", ".tar") {
		return j.unwrapTar(ctx, c)
	}
	if c.size > maxText && j.Format != Raw && describesDisks(head) {
		return nil, largeTextError(c)
	}
	if text, _, err := c.readText(); err != nil {
		return nil, err
	} else if isOVF(text) && j.mayBe(c, ".ovf") {
		p := &ovfPackage{job: j, ovf: c, open: open, closed: isMember || j.local == nil}
		disks, err := p.disks(ctx, text)
		return disks, p.nameManifest(err)
	}
	if err := j.checkChoice(c.name, 1); err != nil {
		return nil, err
	}
	disk, err := j.openDisk(c, open)
	if err != nil {
		return nil, err
	}
	return []*sourceDisk{disk}, nil
}

// mayBe reports whether a signature counts. With the format raw it needs one of these endings too, as in unpack.
func (j *importJob) mayBe(c *fileContent, endings ...string) bool {
	for _, ending := range endings {
		if hasEnding(c.base, ending) {
			return true
		}
	}
	return j.Format != Raw
}

func (j *importJob) unwrapTar(ctx context.Context, c *fileContent) ([]*sourceDisk, error) {
	archive, err := j.readTar(ctx, c)
	if err != nil {
		return nil, err
	}
	main, open, err := archive.mainMember()
	if err != nil {
		return nil, err
	}
	if others := archive.companions(); len(others) > 0 && !hasEnding(main.base, ".ovf") {
		j.warnings = append(j.warnings, fmt.Sprintf("%s: settings, notes and checksums are not used: %s",
			c.name, strings.Join(others, ", ")))
	}
	j.members = archive.namesFrom(main)
	return j.unwrap(ctx, main, open, true)
}

// checkChoice refuses a request that does not fit a file with so many disks.
func (j *importJob) checkChoice(name string, disks int) error {
	switch {
	case j.Disk < 0 || j.Disk > disks:
		return api.Errorf(api.Invalid, "%s has no disk %d: it has %d", name, j.Disk, disks)
	case j.Disk == 0 && disks > 1 && j.Target.Force:
		return api.Errorf(api.Refused, "%s has %d disks, and --force replaces only an image that you name", name,
			disks).
			WithHint("import one disk at a time, with --disk 1 to --disk %d", disks)
	}
	return nil
}

// openDisk inspects a file that holds or describes one disk.
func (j *importJob) openDisk(c *fileContent, open siblingOpener) (disk *sourceDisk, err error) {
	c.reserve = j.reserve
	text, exact, err := c.readText()
	switch {
	case err != nil:
	case c.size == 0:
		err = api.Errorf(api.Invalid, "%s is empty: it is not an image", c.name)
	case j.Format == Raw:
		disk, err = inspect(c, Raw)
	case isDescriptor(text):
		if disk, err = openDescriptor(c, text, exact, open); err == nil {
			err = disk.checkFormat(j.Format)
		}
	default:
		if err = checkFlatExtent(c, open); err == nil {
			err = j.checkUnambiguous(c) // a disk of an OVF has not been checked yet
		}
		if err == nil {
			disk, err = inspect(c, j.Format)
		}
		if err == nil {
			err = j.checkAccounted(c, disk.format)
		}
	}
	if err == nil {
		j.warnOfSnapshots(disk, c)
		j.spanMemory += disk.content.spanMemory()
	}
	return disk, err
}

func (j *importJob) notice(format string, args ...any) {
	if j.Notice != nil {
		j.Notice(fmt.Sprintf(format, args...))
	}
}

func (j *importJob) freeSpace(ctx context.Context) (int64, error) {
	if j.Free == nil {
		return math.MaxInt64, nil
	}
	return j.Free(ctx)
}

// beginLongStep announces a step that reads a whole file. It first finds out whether the import would fail anyway.
func (j *importJob) beginLongStep(ctx context.Context, format string, args ...any) error {
	if !j.tried {
		j.tried = true
		if _, err := Find(); err != nil {
			return err
		}
		if err := j.try(ctx, j.Target.Image); err != nil {
			return err
		}
	}
	j.notice(format, args...)
	return nil
}

var errTrial = errors.New("it was only a trial")

// try returns the node's refusal to make an image of that name.
func (j *importJob) try(ctx context.Context, image string) error {
	trial := api.Transfer{Image: image, Size: sector, Force: j.Target.Force}
	_, err := j.Transfer(ctx, trial, func(context.Context, api.TransferPoint) error { return errTrial })
	if errors.Is(err, errTrial) {
		return nil
	}
	return err
}

// plan checks and measures the disks, and returns their transfers.
func (j *importJob) plan(ctx context.Context, tool Tool, disks []*sourceDisk) ([]api.Transfer, error) {
	targets := make([]api.Transfer, len(disks))
	for i, disk := range disks {
		if j.Format == "" {
			j.notice("%s is read as %s, based on its content; --format overrides that", disk.content.name, disk.format)
		}
		if err := tool.check(ctx, disk); err != nil {
			return nil, err
		}
		size, err := tool.measure(ctx, disk)
		if err != nil {
			return nil, err
		}
		disk.warnOfCapacity(size.Virtual)
		targets[i] = j.Target
		targets[i].Size, targets[i].Data = size.Virtual, size.Data
		if i > 0 {
			ending := filepath.Ext(j.Target.Image)
			targets[i].Image = fmt.Sprintf("%s-%d%s", stem(j.Target.Image), disk.number, ending)
		}
	}
	if len(targets) == 1 {
		return targets, nil
	}
	err := j.checkTogether(ctx, targets)
	if api.CodeOf(err) != api.Full || j.Target.Thick {
		return targets, err
	}
	for i, disk := range disks {
		if err := j.recount(ctx, tool, disk, &targets[i]); err != nil {
			return nil, err
		}
	}
	return targets, j.checkTogether(ctx, targets)
}

// checkTogether refuses several images of which the node would refuse a later one.
func (j *importJob) checkTogether(ctx context.Context, targets []api.Transfer) error {
	var needed int64
	for _, t := range targets {
		err := j.try(ctx, t.Image)
		if e, ok := errors.AsType[*api.Error](err); ok && e.Code == api.Exists {
			return api.Errorf(e.Code, "%s", e.Message).
				WithHint("choose another name, or import one disk at a time with --disk")
		} else if err != nil {
			return err
		}
		if t.Thick {
			t.Data = t.Size
		}
		needed += min(t.Data, math.MaxInt64-needed)
	}
	free, err := j.freeSpace(ctx)
	if err == nil && needed > free {
		return api.Errorf(api.Full, "the %d disks hold %s, the volume has %s left", len(targets),
			api.FormatSize(needed), api.FormatSize(free)).
			WithHint("free some space, or put them on several volumes with --disk; nothing was imported")
	}
	return err
}

// copy makes the image of a disk.
func (j *importJob) copy(ctx context.Context, tool Tool, disk *sourceDisk, target api.Transfer) (api.Image, error) {
	image, err := j.Transfer(ctx, target, func(ctx context.Context, p api.TransferPoint) error {
		disk.read = true
		to := Endpoint{Socket: p.Socket, Name: p.Name}
		err := tool.convert(ctx, disk, to)
		if err == nil && j.local != nil {
			err = j.local.checkUnchanged()
		}
		if err != nil {
			return err
		}
		return disk.warnOfSectors(ctx, to, p.Size)
	})
	image.Warnings = append(image.Warnings, disk.warnings...)
	return image, err
}

// explainPartial adds to the error of a disk which images were made before it.
func explainPartial(err error, made []api.Image, disk int, target string) error {
	if len(made) == 0 {
		return err
	}
	names := make([]string, len(made))
	for i := range made {
		names[i] = made[i].Name()
	}
	cause := err.Error()
	if e, ok := errors.AsType[*api.Error](err); ok {
		cause = e.Message
	}
	return api.Errorf(api.CodeOf(err), "disk %d: %s", disk, cause).
		WithHint("the preceding disks were imported as %s; continue with --disk %d and the name %s, and likewise "+
			"with each later disk", strings.Join(names, ", "), disk, target)
}
