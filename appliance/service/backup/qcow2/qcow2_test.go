package qcow2

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"lunar/datapath/layout"
)

func fillSevens(pieces []Piece) error {
	for _, p := range pieces {
		copy(p.Buf, bytes.Repeat([]byte{7}, len(p.Buf)))
	}
	return nil
}

// compressed returns the plan of a compressed file whose data is all 7.
func compressed(p Plan) Plan {
	p, _ = p.Compress(p.Size, fillSevens)
	return p
}

// encode returns a file whose data is all 7.
func encode(p Plan) (file []byte) {
	e := NewEncoder("f", p, fillSevens)
	for chunk, err := e.Next(); err == nil; chunk, err = e.Next() {
		file = append(file, chunk...)
	}
	return file
}

func decode(name string, file []byte) (Plan, error) {
	d, err := NewDecoder(name, bytes.NewReader(file))
	if err != nil {
		return Plan{}, err
	}
	return d.Plan, d.Finish()
}

// The plans lie on both sides of the limits of a refcount block and of the cluster size.
func TestQEMUAcceptsFiles(t *testing.T) {
	for _, p := range []Plan{
		{},
		{Size: 512, Data: layout.Span(0, 4096)},
		{Size: 1 << 30, Data: layout.Span(0, 2040*4096)},
		{Size: 1 << 30, Data: layout.Span(0, 2041*4096)},
		{Size: 4 << 40, Data: layout.Span(4<<40-4096, 4<<40), Zero: layout.Span(1<<30, 1<<30+3<<20)},
		{Size: 4<<40 + 8192, Data: layout.Span(4<<40-8192, 4<<40+8192)},
		compressed(Plan{Size: 512, Data: layout.Span(0, 4096)}),
		compressed(Plan{Size: 1 << 30, Data: layout.Span(4096, 1<<20), Zero: layout.Span(1<<20, 3<<20)}),
		compressed(Plan{Size: 5<<20 + 4096, Data: layout.Span(0, 5<<20+4096)}),
		compressed(Plan{Size: 4<<40 + 8192, Data: layout.Span(4<<40-8192, 4<<40+8192)}),
	} {
		checkWithQEMU(t, p)
	}
}

func checkWithQEMU(t *testing.T, p Plan) {
	if _, err := exec.LookPath("qemu-img"); err != nil {
		t.Skipf("%v: run appliance/test/packages.sh client", err)
	}
	file, path := encode(p), filepath.Join(t.TempDir(), "f")
	if got, err := decode("f", file); err != nil || !got.Equal(p) || int64(len(file)) != p.FileSize() {
		t.Errorf("%v reads back as %v: %v", p, got, err)
	}
	if err := os.WriteFile(path, file, 0o600); err != nil {
		t.Fatal(err)
	}
	commands := [][]string{{"qemu-img", "check", path}}
	for _, r := range p.Data {
		read := fmt.Sprintf("read -P 7 %d %d", r.Off, min(r.Len, p.Size))
		commands = append(commands, []string{"qemu-io", "-r", "-c", read, path})
	}
	for _, argv := range commands {
		if out, err := exec.Command(argv[0], argv[1:]...).CombinedOutput(); err != nil {
			t.Errorf("%v: %v: %v\n%s", p, argv, err, out)
		}
	}
}

var smallPlan = Plan{Size: 1 << 20, Backing: "b", Data: layout.Span(4096, 8192), Zero: layout.Span(8192, 16384)}

func TestDamageIsFound(t *testing.T) {
	checkDamageIsFound(t, encode(smallPlan))
	checkDamageIsFound(t, encode(compressed(smallPlan)))
}

func checkDamageIsFound(t *testing.T, file []byte) {
	expect := func(what, name string, file []byte) {
		if _, err := decode(name, file); !errors.Is(err, ErrDamaged) {
			t.Errorf("%s: %v", what, err)
		}
	}
	for at := 0; at < len(file); at += 256 {
		file[at] ^= 1
		expect(fmt.Sprint("flipped at ", at), "f", file)
		file[at] ^= 1
		expect(fmt.Sprint("cut at ", at), "f", file[:at])
	}
	expect("another name", "g", file)
	expect("longer", "f", append(file, 0))
}

func FuzzDecoder(f *testing.F) {
	f.Add(encode(smallPlan))
	f.Add(encode(compressed(smallPlan)))
	f.Add(encode(compressed(Plan{Size: 1<<20 + 512, Backing: "b", LUKS: true, Data: layout.Span(1<<20-8192, 1<<20+4096)})))
	f.Fuzz(func(t *testing.T, file []byte) {
		if p, err := decode("f", file); err == nil && p.FileSize() != int64(len(file)) {
			t.Errorf("%d bytes pass as %v", len(file), p)
		}
	})
}

func FuzzCheckpoint(f *testing.F) {
	plans := []Plan{smallPlan, compressed(Plan{Size: 1 << 20, Data: layout.Span(0, 1<<19)})}
	for _, p := range plans {
		e := NewEncoder("f", p, fillSevens)
		for err := error(nil); err == nil; _, err = e.Next() {
			f.Add(e.Checkpoint())
		}
	}
	f.Fuzz(func(t *testing.T, checkpoint []byte) {
		for _, p := range plans {
			e := NewEncoder("f", p, fillSevens)
			at := e.Resume(checkpoint)
			for chunk, err := e.Next(); err == nil; chunk, err = e.Next() {
				at += int64(len(chunk))
			}
			if at != e.Size() {
				t.Errorf("the file ends at %d, not %d", at, e.Size())
			}
		}
	})
}

// Clusters grow only for hundreds of GiB, so this plan is made by hand.
func TestLargestClusters(t *testing.T) {
	if got := BestCluster(64<<40, 64<<40); got != maxCluster {
		t.Fatalf("the cluster size is %d", got)
	}
	frame := int64(len(compressor().EncodeAll(bytes.Repeat([]byte{7}, maxCluster), nil)))
	p := Plan{Size: 8 << 20, Data: layout.Span(2<<20, 8<<20), Cluster: maxCluster, Ends: []int64{frame, 2 * frame, 3 * frame}}
	checkWithQEMU(t, p)
}

func TestChangedSourceFailsCompression(t *testing.T) {
	e := NewEncoder("f", compressed(smallPlan), func(pieces []Piece) error {
		copy(pieces[0].Buf, "what the first pass has not seen, and what compresses to another length")
		return nil
	})
	_, err := e.Next()
	for err == nil {
		_, err = e.Next()
	}
	if !strings.Contains(err.Error(), "has changed") {
		t.Error(err)
	}
}

func FuzzRandomReader(f *testing.F) {
	f.Add(encode(smallPlan), uint32(0))
	f.Add(encode(compressed(smallPlan)), uint32(3))
	f.Fuzz(func(t *testing.T, file []byte, sector uint32) {
		p := Piece{Off: int64(sector) * sectorSize, Buf: make([]byte, 64<<10)}
		r, err := NewRandomReader("f", bytes.NewReader(file), checksumsOf(file), NewBlockCache(1<<20, 0))
		if err == nil {
			_, err = r.Read(p, layout.Span(p.Off, p.Off+int64(len(p.Buf))))
		}
		if err != nil && !errors.Is(err, ErrDamaged) {
			t.Error(err)
		}
	})
}
