package webconsole

import (
	"bufio"
	"bytes"
	"encoding/json"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/internal/limittest"
)

func TestLimitOfUploadedFiles(t *testing.T) {
	limittest.Long(t)
	limittest.Max(t, maxUploadFiles, "1 to 5000 files, not 5001", func(n int) error {
		const size = 2 << 30
		files := []api.UploadFile{{Name: "vm.ovf", Size: size}}
		for _, name := range limittest.Names("", n-1, unix.NAME_MAX) {
			files = append(files, api.UploadFile{Name: name, Size: size})
		}
		var body bytes.Buffer
		if err := json.NewEncoder(&body).Encode(files); err != nil {
			t.Fatal(err)
		}
		_, _, err := readFileList(bufio.NewReader(&body), int64(n)*size)
		return err
	})
}
