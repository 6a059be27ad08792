package archive

import (
	"testing"
	"time"
)

func TestNamesOfOneSecondSortByAge(t *testing.T) {
	var c Catalog
	last := ""
	for range 16 {
		name := c.newPointName(time.Unix(1e9, 0))
		if name <= last || len(name) != len("20010909-014640-0000") {
			t.Fatalf("%s follows %s", name, last)
		}
		c.Points = append(c.Points, &Point{Name: name})
		last = name
	}
}
