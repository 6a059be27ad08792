package webconsole

import (
	"bufio"
	"encoding/json"
	"errors"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/service/transfer/diskfile"
)

// maxUploadFiles leaves room for the most extents that a VMDK may have, and the files beside them.
const maxUploadFiles = 5000

// maxListBytes is enough for that many files with names of 255 bytes.
const maxListBytes = 2 << 20

// readFileList reads the line with which an upload of several files begins. size is their sum. It also
// returns the name of the file that describes the others.
func readFileList(body *bufio.Reader, size int64) (files []api.UploadFile, main string, err error) {
	var line []byte
	for err = bufio.ErrBufferFull; errors.Is(err, bufio.ErrBufferFull) && len(line) <= maxListBytes; {
		var part []byte
		part, err = body.ReadSlice('\n')
		line = append(line, part...)
	}
	if err != nil || json.Unmarshal(line, &files) != nil || len(files) == 0 {
		return nil, "", api.Errorf(api.Invalid, "the upload does not begin with a list of 1 to %d files", maxUploadFiles).
			WithHint(`send a line such as [{"name": "a.vmdk", "size": 512}]`)
	}
	if len(files) > maxUploadFiles {
		return nil, "", api.Errorf(api.Invalid, "an upload must have 1 to %d files, not %d",
			maxUploadFiles, len(files)).
			WithHint("choose only the files of one disk")
	}
	var names []string
	for _, file := range files {
		if file.Name == "" || slices.Contains(names, file.Name) {
			return nil, "", api.Errorf(api.Invalid, "each file of an upload needs a unique name, not %q", file.Name)
		}
		if size -= file.Size; file.Size < 0 || size < 0 {
			size = -1
			break
		}
		names = append(names, file.Name)
	}
	if size != 0 {
		return nil, "", api.Errorf(api.Invalid, "the sizes of the files do not add up to the upload's size")
	}
	main, err = diskfile.MainFile(names)
	return files, main, err
}
