package webconsole

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"io"
	"syscall"

	"lunar/appliance/api"
	"lunar/appliance/service/transfer"
	"lunar/appliance/service/transfer/diskfile"
	"lunar/internal/memory"
)

// uploadHead is the part of a file by which a dry run judges it.
const uploadHead = 64 << 10

// unnamedFile is for an upload without a file's name. Its ending makes it raw unless the content says more.
const unnamedFile = "upload.img"

// nobody is as whom qemu-img reads an upload if no service does that.
var nobody = syscall.Credential{Uid: 65534, Gid: 65534}

// Upload implements server.Web. A raw disk goes straight into its image. Other files wait on the
// image's volume until they are converted.
func (w *Service) Upload(ctx context.Context, u api.Upload, body io.Reader) (api.Image, error) {
	u.File = cmp.Or(u.File, unnamedFile)
	image, err := w.upload(ctx, u, bufio.NewReaderSize(body, uploadHead))
	if e, ok := errors.AsType[*api.Error](err); ok && e.Code == api.Exists {
		return image, api.Errorf(e.Code, "%s", e.Message).WithHint("choose another name")
	}
	return image, err
}

func (w *Service) upload(ctx context.Context, u api.Upload, body *bufio.Reader) (api.Image, error) {
	switch {
	case u.Size <= 0:
		return api.Image{}, api.Errorf(api.Invalid, "%s is empty", u.File)
	case u.Several && u.Raw:
		return api.Image{}, api.Errorf(api.Invalid, "multiple files cannot be imported as a raw image").
			WithHint("choose one")
	case u.Raw:
		return w.importRaw(ctx, u, body, diskfile.Raw)
	case u.Several:
		files, main, err := readFileList(body, u.Size)
		if err != nil {
			return api.Image{}, err
		}
		u.File = main
		return w.convert(ctx, u, files, body)
	}
	head, err := body.Peek(int(min(u.Size, uploadHead)))
	if err != nil && (!errors.Is(err, io.EOF) || len(head) == 0) {
		return api.Image{}, brokenOff(u.File, int64(len(head)), u.Size)
	}
	plainRaw, err := diskfile.Sniff(u.File, u.Size, head)
	if err != nil {
		return api.Image{}, err
	}
	if plainRaw {
		return w.importRaw(ctx, u, body, "")
	}
	return w.convert(ctx, u, []api.UploadFile{{Name: u.File, Size: u.Size}}, body)
}

func brokenOff(name string, got, size int64) error {
	return api.Errorf(api.Invalid, "%s ended after %d bytes of %d", name, got, size).
		WithHint("nothing was imported: upload it again")
}

func (w *Service) importRaw(ctx context.Context, u api.Upload, body io.Reader, as diskfile.Format) (api.Image, error) {
	stream, err := diskfile.OpenStream(ctx, u.File, body, as)
	if err != nil {
		return api.Image{}, err
	}
	request := api.Transfer{Image: u.Image, Size: u.Size}
	if u.DryRun {
		return api.Image{}, w.deps.Transfers.Transfer(ctx, request, func(p api.TransferPoint) error {
			return w.deps.Transfers.DropTransfer(ctx, p.ID)
		})
	}
	image, err := w.fill(ctx, request, func(ctx context.Context, p api.TransferPoint) error {
		return stream.Import(ctx, u.Size, p.Size, diskfile.Endpoint{Socket: p.Socket, Name: p.Name})
	})
	if err == nil {
		image.Warnings = stream.Warnings()
	}
	return image, err
}

// fill makes an image, which gets its name only if use succeeds.
func (w *Service) fill(
	ctx context.Context, r api.Transfer, use func(context.Context, api.TransferPoint) error,
) (image api.Image, err error) {
	err = w.deps.Transfers.Transfer(ctx, r, func(p api.TransferPoint) error {
		err := use(ctx, p)
		if err == nil {
			image, err = w.deps.Transfers.FinishTransfer(ctx, p.ID)
		}
		return err
	})
	return image, err
}

// convert stages the files that follow each other in body, and imports the one that u names.
func (w *Service) convert(ctx context.Context, u api.Upload, files []api.UploadFile, body io.Reader) (api.Image, error) {
	if _, err := diskfile.Find(); err != nil {
		return api.Image{}, err
	}
	var result diskfile.ImportResult
	err := w.deps.Transfers.Stage(ctx, u.Image, u.Size, func(area *transfer.StagingArea) (err error) {
		if u.DryRun {
			return nil
		}
		if err := receive(ctx, area, files, body); err != nil {
			return err
		}
		result, err = diskfile.Import(ctx, diskfile.ImportRequest{
			Folder: area, Path: u.File, User: &nobody, Converter: w.deps.ConvertSocket,
			Target: api.Transfer{Image: u.Image}, Free: area.Free, Transfer: w.fill, Memory: memory.Jobs(),
		})
		return err
	})
	if err != nil {
		return api.Image{}, err
	}
	image := result.Image
	for _, disk := range result.FurtherDisks {
		image.Warnings = append(append(image.Warnings, "an additional disk of "+u.File+" is image "+disk.Name()),
			disk.Warnings...)
	}
	return image, nil
}

// receive stores files, and checks that body ends with the last.
func receive(ctx context.Context, area *transfer.StagingArea, files []api.UploadFile, body io.Reader) error {
	for _, file := range files {
		content := &io.LimitedReader{R: body, N: file.Size}
		err := area.Add(ctx, file.Name, content)
		if content.N > 0 && (err == nil || errors.Is(err, io.ErrUnexpectedEOF)) {
			return brokenOff(file.Name, file.Size-content.N, file.Size)
		}
		if err != nil {
			return err
		}
	}
	if n, _ := io.CopyN(io.Discard, body, 1); n > 0 {
		return api.Errorf(api.Invalid, "the upload exceeds its declared size").
			WithHint("nothing was imported")
	}
	return nil
}
