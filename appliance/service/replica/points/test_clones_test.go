package points

import (
	"fmt"
	"testing"

	"lunar/appliance/cluster/records"
	"lunar/appliance/service/setup"
)

func TestClonesKeepProductionNumbers(t *testing.T) {
	production := []setup.Target{
		{LUNs: []setup.LUN{{Number: 0, Path: "db"}, {Number: 3, Path: "web"}}, OtherNumbers: []records.UsedNumber{{Number: 1}}},
		{LUNs: []setup.LUN{{Number: 0, Path: "mail"}, {Number: 2, Path: "log"}, {Number: 4, Path: "db"}}},
	}
	keys := []string{"mail", "copy", "web", "log", "db"}
	numbers, got := testNumbers(production, keys), ""
	for _, key := range keys {
		got += fmt.Sprintf(" %s=%d", key, numbers[key].Number)
		if p := numbers[key].Production; p != nil {
			got += fmt.Sprintf("/%d", *p)
		}
	}
	if want := " mail=5/0 copy=6 web=3/3 log=2/2 db=0/0"; got != want {
		t.Errorf("got%s, want%s", got, want)
	}
	for i := range records.MaxLUNs {
		keys = append(keys, fmt.Sprint(i))
	}
	if n := len(testNumbers(production, keys)); n != records.MaxLUNs {
		t.Errorf("%d images have a number", n)
	}
}
