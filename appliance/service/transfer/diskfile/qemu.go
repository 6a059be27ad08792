package diskfile

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
)

const program = "qemu-img"

// Tool is qemu-img on this machine.
type Tool struct{ path string }

// Find finds qemu-img.
func Find() (Tool, error) {
	path, err := exec.LookPath(program)
	if err == nil {
		path, err = filepath.EvalSymlinks(path)
	}
	if err != nil {
		return Tool{}, api.Errorf(api.Unavailable, "%s is not installed on this machine", program).
			WithHint("install it: apt install qemu-utils (Fedora, SUSE and their kin: the package qemu-img or qemu-tools)")
	}
	return Tool{path}, nil
}

// maxMessage bounds the bytes of qemu-img's output that an error quotes.
const maxMessage = 600

// toolError holds the exit code and standard error of a failed qemu-img.
type toolError struct {
	code    int
	summary string // the first lines
	stderr  string
}

func (f *toolError) Error() string { return f.summary }

// run runs qemu-img with access to the paths in a, and returns its output. qemu-img is killed when
// ctx or this process ends.
func (t Tool) run(ctx context.Context, a pathAccess, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, t.path, args...)
	var out, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &stderr
	cmd.Env = []string{"LC_ALL=C", "PATH=" + os.Getenv("PATH")}
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	err := runConfined(cmd, a)
	var exit *exec.ExitError
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case errors.As(err, &exit):
		return out.Bytes(), &toolError{exit.ExitCode(), summarizeStderr(stderr.String(), exit), stderr.String()}
	case err != nil:
		return nil, fmt.Errorf("%s: %w", program, err)
	}
	return out.Bytes(), nil
}

// summarizeStderr joins the first lines of qemu-img's messages into one.
func summarizeStderr(stderr string, exit *exec.ExitError) string {
	var lines []string
	for line := range strings.Lines(stderr) {
		if line = strings.TrimPrefix(strings.TrimSpace(line), program+": "); line != "" {
			lines = append(lines, line)
		}
	}
	if len(lines) == 0 {
		return exit.String()
	}
	text := strings.Join(lines[:min(len(lines), 3)], "; ")
	return text[:min(len(text), maxMessage)]
}

// blockSpec describes the source to qemu-img. It uses JSON, so that no part of the path is parsed
// as an option, and it disables backing files.
func (s *Source) blockSpec() string {
	protocol := "file"
	if s.Device {
		protocol = "host_device"
	}
	n := map[string]any{
		"driver": formats[s.Format].driver,
		"file":   map[string]any{"driver": protocol, "filename": s.Path, "read-only": true},
	}
	switch s.Format {
	case QCOW2, VMDK:
		n["backing"] = nil
	case VHD:
		n["force_size_calc"] = "current_size" // qemu-img mostly defaults to the smaller geometry
	}
	text, _ := json.Marshal(n) //nolint:errchkjson // strings and nil
	return "json:" + string(text)
}

func (s *Source) access() pathAccess {
	access := uint64(mayRead)
	if s.Device {
		access |= unix.LANDLOCK_ACCESS_FS_IOCTL_DEV
	}
	return pathAccess{s.Path: access}
}

// ImageSize holds the virtual and the allocated size of an image.
type ImageSize struct {
	Virtual int64 // bytes that a guest sees
	Data    int64 // bytes of them that are not holes
}

// measureOutput is the output of `qemu-img measure`.
type measureOutput struct {
	Required int64 `json:"required"`
	Whole    int64 `json:"fully-allocated"`
}

func (t Tool) measure(ctx context.Context, s *Source, as Format) (m measureOutput, err error) {
	out, err := t.run(ctx, s.access(), "measure", "--output=json", "-O", formats[as].driver, s.blockSpec())
	if err == nil {
		err = json.Unmarshal(out, &m)
	}
	return m, err
}

// Measure returns the size of the image in a file.
func (t Tool) Measure(ctx context.Context, s Source) (ImageSize, error) {
	plain, err := t.measure(ctx, &s, Raw)
	if err != nil {
		return ImageSize{}, s.explainFailure(err)
	}
	// For raw output qemu-img reports only the full size. For qcow2 both of its figures include the
	// same metadata, so their difference is the size of the holes.
	counted, err := t.measure(ctx, &s, QCOW2)
	if err != nil {
		return ImageSize{}, s.explainFailure(err)
	}
	data := plain.Whole - (counted.Whole - counted.Required)
	return ImageSize{plain.Whole, max(0, min(data, plain.Whole))}, nil
}

// The exit codes of `qemu-img check`; with the last two a file can be read.
const (
	checkErrors      = 2 // the image is corrupt
	checkLeaks       = 3
	checkUnsupported = 63 // the format has no check: raw, VHD
)

// Check refuses a damaged or truncated file. When converting, qemu-img would silently read zeroes
// past the end of a truncated qcow2 or VMDK.
func (t Tool) Check(ctx context.Context, s Source) error {
	_, err := t.run(ctx, s.access(), "check", s.blockSpec())
	var f *toolError
	if err == nil || errors.As(err, &f) && (f.code == checkLeaks || f.code == checkUnsupported) {
		return nil
	}
	return s.explainFailure(err)
}

// explainFailure turns an error of qemu-img into a cause and advice.
func (s *Source) explainFailure(err error) error {
	var f *toolError
	if !errors.As(err, &f) {
		return err
	}
	says := func(text string) bool { return strings.Contains(f.stderr, text) }
	const repair = "nothing was imported. Repair a copy and import that: cp %[1]s COPY && qemu-img check -r all COPY"
	switch {
	case says(`Failed to get`) && says("lock"):
		return api.Errorf(api.Busy, "%s is in use by another program, such as a machine that runs", s.Path).
			WithHint("shut the machine down first: what it has not written yet would be missing")
	case says("not supported") || says("Unsupported"):
		return api.Errorf(api.Invalid, "%s uses a feature of %s that this machine's %s does not read, such as sectors of 4096 bytes: %s",
			s.Path, s.Format, program, f.summary).WithHint("convert it to a raw file where it is from")
	case says("needs to be replayed"):
		return api.Errorf(api.Failed, "%s was not closed: its machine lost power, and its last changes lie in its log", s.Path).
			WithHint(repair, s.Path)
	case s.Format == QCOW2 && f.code == checkErrors && !says("exceeding the end of the file"):
		return api.Errorf(api.Failed, "%s was not closed, as when its machine lost power: its tables do not agree", s.Path).
			WithHint(repair, s.Path)
	}
	return damagedError(s.Path, s.Format, f.summary)
}

// Endpoint is an image that lunard serves by NBD.
type Endpoint struct{ Socket, Name string }

// Import copies s to an image, which must be large enough and read as all zeroes.
func (t Tool) Import(ctx context.Context, s Source, to Endpoint) error {
	escaped := strings.NewReplacer(",", ",,")
	target := "driver=raw,file.driver=nbd,file.server.type=unix,file.server.path=" + escaped.Replace(to.Socket) + ",file.export=" + escaped.Replace(to.Name)
	_, err := t.run(ctx, s.access(), "convert", "-n", "--target-is-zero", "-S", "4k", s.blockSpec(), "--target-image-opts", target)
	return wrapToolError(err, "%s was not imported", s.Path)
}

func wrapToolError(err error, format string, args ...any) error {
	var f *toolError
	if !errors.As(err, &f) {
		return err
	}
	return api.Errorf(api.Failed, format+": %s", append(args, f.summary)...)
}

// Export writes an image to a new file, which appears only when it is complete. With force it
// replaces an existing file.
func (t Tool) Export(ctx context.Context, from Endpoint, path string, f Format, force bool) (err error) {
	if path, err = filepath.Abs(path); err != nil {
		return err
	}
	if err := CheckDestination(path, force); err != nil {
		return err
	}
	if err := probeRename(path); err != nil {
		return err
	}
	part, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*.part")
	if err != nil {
		return writeError(path, err)
	}
	defer func() {
		err = errors.Join(err, part.Close())
		if err != nil {
			_ = os.Remove(part.Name())
		}
	}()
	if err := t.write(ctx, from, part.Name(), f); err != nil {
		return wrapToolError(err, "%s was not written", path)
	}
	if err := part.Sync(); err != nil {
		return writeError(path, err)
	}
	return Commit(part.Name(), path, force)
}

// probeRename checks, before hours of copying, that a file can be created and renamed beside path.
func probeRename(path string) error {
	trial, err := os.CreateTemp(filepath.Dir(path), ".lunar-*.part")
	if err != nil {
		return writeError(path, err)
	}
	from, to := trial.Name(), trial.Name()+"2"
	err = errors.Join(trial.Sync(), trial.Close(), rename(from, to, false))
	_, _ = os.Remove(from), os.Remove(to)
	if err != nil {
		return writeError(path, err)
	}
	return nil
}

// CheckDestination refuses a path that exists, unless it is a regular file and force is set.
func CheckDestination(path string, force bool) error {
	info, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return writeError(path, err)
	case !info.Mode().IsRegular():
		return api.Errorf(api.Invalid, "%s is there, and is no file", path).WithHint("give the path of a new file")
	case !force:
		return api.Errorf(api.Exists, "%s is there already", path).WithHint("--force replaces it")
	}
	return nil
}

func writeError(path string, err error) error {
	var e *fs.PathError
	if errors.As(err, &e) {
		err = e.Err
	}
	return api.Errorf(api.Failed, "%s cannot be written: %v", path, err)
}

func (t Tool) write(ctx context.Context, from Endpoint, path string, f Format) error {
	node, _ := json.Marshal(map[string]any{ //nolint:errchkjson // strings
		"driver": "raw",
		"file":   map[string]any{"driver": "nbd", "server": map[string]any{"type": "unix", "path": from.Socket}, "export": from.Name},
	})
	args := []string{"convert", "-O", formats[f].driver}
	if o := formats[f].options; o != "" {
		args = append(args, "-o", o)
	}
	_, err := t.run(ctx, pathAccess{path: mayWrite}, append(args, "json:"+string(node), path)...)
	return err
}

// Commit durably renames a complete file to path. Without force it replaces no existing file.
func Commit(part, path string, force bool) error {
	err := rename(part, path, force)
	if err != nil {
		return writeError(path, err)
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return writeError(path, err)
	}
	if err = dir.Sync(); errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EOPNOTSUPP) {
		err = nil // some network file systems cannot sync folders
	}
	return errors.Join(err, dir.Close())
}

func rename(part, path string, force bool) error {
	if force {
		return os.Rename(part, path)
	}
	err := unix.Renameat2(unix.AT_FDCWD, part, unix.AT_FDCWD, path, unix.RENAME_NOREPLACE)
	if !slices.ContainsFunc([]error{unix.EINVAL, unix.ENOSYS, unix.EOPNOTSUPP}, func(e error) bool { return errors.Is(err, e) }) {
		return err
	}
	return renameReserved(part, path)
}

// renameReserved emulates RENAME_NOREPLACE on file systems that lack it, such as NTFS, NFS and FAT.
// It reserves the name with an empty file and replaces that.
func renameReserved(part, path string) error {
	reserved, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	if err = errors.Join(reserved.Close(), os.Rename(part, path)); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}
