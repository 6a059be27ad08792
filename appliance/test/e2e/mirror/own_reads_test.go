package mirror

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/vdisk"
)

// missWrite makes the coordinator's disk miss one write, and stay readable. The coordinator reads that disk beside md,
// so it would return the old data if it went on with that after the drop.
func (s *testCluster) missWrite(n *lab.ClusterNode) {
	const length = 92 << 10 // unlike the writes of the hosts and of XFS
	command := func(verb string, pattern int) string {
		return fmt.Sprintf("%s -P %d %d %d", verb, pattern, bulkAt, length)
	}
	arrayReads := func() int64 {
		stat, err := n.Host.Shell(s.Ctx, "cat /sys/block/md_lunar_*/stat")
		s.Check(err)
		sectors, err := strconv.ParseInt(strings.Fields(stat)[2], 10, 64)
		s.Check(err)
		return sectors * 512
	}
	s.bulk(n, "write", 1, mib)
	s.Await("a read beside md", func() error {
		s.bulk(n, "write", 1, length) // removes the range from the read cache, whose hits do not reach md either
		before := arrayReads()
		_, err := lab.QemuIO(s.Ctx, n.URL(lab.ClusterTarget), command("read", 1))
		s.Check(err)
		if arrayReads()-before >= length {
			return errors.New("it went through md")
		}
		return nil
	})
	failed := make(chan struct{})
	s.diskOf(n).FailOne(&vdisk.Failure{
		Match:    func(io vdisk.IO) bool { return io.Write && io.Length == length },
		Happened: func() { close(failed) },
	})
	_, err := lab.QemuIO(s.Ctx, n.URL(lab.ClusterTarget), command("write", 2), command("read", 2))
	s.Check(err)
	select {
	case <-failed:
	default:
		s.T.Fatal("the disk has not missed the write")
	}
}
