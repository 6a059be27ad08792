package manual

import (
	"fmt"
	"go/constant"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab/readme"
)

func asCount(n int64) string {
	if n < 1000 {
		return strconv.FormatInt(n, 10)
	}
	return fmt.Sprintf("%s,%03d", asCount(n/1000), n%1000)
}

// asSize uses the largest unit that is exact.
func asSize(n int64) string {
	units := []string{"bytes", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"}
	for n > 0 && n%1024 == 0 {
		n, units = n/1024, units[1:]
	}
	return asCount(n) + " " + units[0]
}

// asTime uses the largest unit that is exact, but writes a single day in hours.
func asTime(n int64) string {
	const day = 24 * time.Hour
	switch d := time.Duration(n); {
	case d > day && d%day == 0:
		return asCount(int64(d/day)) + " days"
	case d%time.Hour == 0:
		return asCount(int64(d/time.Hour)) + " h"
	case d%time.Minute == 0:
		return asCount(int64(d/time.Minute)) + " min"
	default:
		return fmt.Sprintf("%g s", d.Seconds())
	}
}

// limitParts returns the tables of limits.md, with the values of the constants.
func limitParts(t *testing.T) map[string]string {
	parts, sources := map[string]string{}, map[string]*source{}
	for table, limits := range limitTables {
		rows := []string{tableHead("What", "Limit")}
		for _, l := range limits {
			folder, name, _ := strings.Cut(l.constant, ".")
			if sources[folder] == nil {
				sources[folder] = readSource(t, folder+"/*.go")
			}
			code := sources[folder]
			value, exact := constant.Int64Val(constant.ToInt(code.value(code.constants[name])))
			if !exact {
				t.Errorf("%s: cannot evaluate %s", l.what, l.constant)
			}
			rows = append(rows, tableRow(l.what, l.format(value)))
		}
		parts[table] = strings.Join(rows, "")
	}
	return parts
}

func testExists(t *testing.T, test string) bool {
	folder, name, _ := strings.Cut(test, ".")
	files, err := filepath.Glob(filepath.Join(readme.Root, folder, "*_test.go"))
	check(t, err)
	return strings.HasPrefix(name, "Test") && slices.ContainsFunc(files, func(file string) bool {
		text, err := os.ReadFile(file)
		check(t, err)
		return strings.Contains(string(text), "\nfunc "+name+"(t *testing.T)")
	})
}

func TestLimitsAreReached(t *testing.T) {
	for _, limits := range limitTables {
		for _, l := range limits {
			if l.proofs == "" {
				t.Errorf("no test reaches the limit %q", l.what)
			}
			folder, _, _ := strings.Cut(l.constant, ".")
			for test := range strings.FieldsSeq(l.proofs) {
				if !strings.Contains(test, ".") {
					test = folder + "." + test
				}
				if !testExists(t, test) {
					t.Errorf("%s: there is no test %s", l.what, test)
				}
			}
		}
	}
}
