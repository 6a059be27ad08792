package tiers

import (
	"os"
	"path"
	"slices"
	"strings"
	"testing"
)

const (
	diskTestFile = "appliance/test/e2e/disk/disk_test.go"
	diskTestText = "package disk\nimport \"lunar/disk\"\nfunc TestRead() { open() }\nfunc TestWrite() {}\nfunc open() {}\n"
)

var sampleTable = []Part{
	{Name: "pages", Tier: Static, Make: "pages", About: "pages"},
	{Name: "quick", Tier: Quick, Tests: "unit"},
	{Name: "disk", Tier: Selected, Seconds: selectionSeconds * 2 / 3, Tests: "e2e/disk", About: "disk"},
	{Name: "net", Tier: Selected, Seconds: selectionSeconds / 2, Tests: "e2e/net", About: "net"},
	{Name: "race", Tier: Selected, Seconds: 1, Tests: "unit", Build: Race},
	{Name: "soak", Tier: Long, Tests: "e2e/disk", About: "disk"},
	{Name: "fuzz", Tier: Long, Tests: "unit:Fuzz.*", PerPackage: true},
}

// sampleChange commits a small module, edits its files, and compares the result with base. An empty text deletes a file.
func sampleChange(t *testing.T, base string, edits map[string]string) (*Tree, *Change) {
	t.Helper()
	root := t.TempDir()
	check := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	write := func(files map[string]string) {
		for name, text := range files {
			check(os.MkdirAll(path.Join(root, path.Dir(name)), 0o700))
			check(os.WriteFile(path.Join(root, name), []byte(text), 0o600))
			if text == "" {
				check(os.Remove(path.Join(root, name)))
			}
		}
	}
	write(map[string]string{
		"disk/disk.go":                       "package disk\nimport \"lunar/ring\"\n",
		"ring/ring.go":                       "package ring\n",
		"codec/codec_test.go":                "package codec\nfunc FuzzParse() {}\n",
		diskTestFile:                         diskTestText,
		"appliance/test/e2e/net/net_test.go": "package net\nfunc TestCut() {}\n",
	})
	for _, command := range []string{"init", "add .", "-c user.name=test -c user.email=test@example.org commit -m base"} {
		_, err := (&Tree{root: root}).Git(t.Context(), strings.Fields(command)...)
		check(err)
	}
	write(edits)
	tree, err := Load(root, sampleTable)
	check(err)
	change, err := tree.ChangeSince(t.Context(), base)
	check(err)
	return tree, change
}

func describe(plan Plan) string {
	var words []string
	for _, s := range plan {
		for _, test := range s.Run {
			words = append(words, s.Name+":"+test.Name)
		}
	}
	return strings.Join(words, " ")
}

func TestPlans(t *testing.T) {
	type edits = map[string]string
	lines := func(n int) string { return "package p" + strings.Repeat("\n", n) }
	const soak = "soak:TestRead soak:TestWrite"
	for name, c := range map[string]struct {
		edits                      edits
		ci, deferred, long, stress string
	}{
		"nothing":            {ci: "quick"},
		"input of a check":   {edits: edits{"pages/ä b\t.js": "x"}, ci: "pages quick"},
		"deleted file":       {edits: edits{"disk/disk.go": ""}, ci: "quick disk", long: soak},
		"indirect import":    {edits: edits{"ring/new.go": lines(1)}, ci: "quick disk"},
		"unit test in About": {edits: edits{"disk/new_test.go": lines(1)}, ci: "quick"},
		"unit package":       {edits: edits{"codec/new.go": lines(1)}, ci: "quick race", long: "fuzz:FuzzParse"},
		"About before imports": {
			edits: edits{"ring/new.go": lines(99), "net/new.go": lines(1)}, ci: "quick net", deferred: "disk",
		},
		"lines per second": {
			edits: edits{"disk/new.go": lines(11), "net/new.go": lines(10)}, ci: "quick net", deferred: "disk", long: soak,
		},
		"changed helper before About": {
			edits: edits{diskTestFile: strings.Replace(diskTestText, "open() {}", "open() { f() }", 1), "net/new.go": lines(99)},
			ci:    "quick disk", deferred: "net", long: "soak:TestRead", stress: "disk:TestRead",
		},
		"moved tests": {edits: edits{diskTestFile: "", "appliance/test/e2e/disk/b_test.go": diskTestText}, ci: "quick disk"},
	} {
		t.Run(name, func(t *testing.T) {
			tree, change := sampleChange(t, "HEAD", c.edits)
			ci, deferred := tree.PlanCI(change)
			full, _ := tree.PlanFull(change, nil, Budget{Seconds: 1000, Estimate: tableSeconds})
			got := []string{
				strings.Join(ci.Names(), " "), strings.Join(deferred.Names(), " "),
				describe(full.Where(func(s Step) bool { return s.Tier == Long })),
				describe(tree.PlanStress(change)),
			}
			if want := []string{c.ci, c.deferred, c.long, c.stress}; !slices.Equal(got, want) {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
}

func TestEverythingHasChangedWithoutTheBase(t *testing.T) {
	tree, change := sampleChange(t, strings.Repeat("1", 40), nil)
	if !change.BaseMissing || len(change.Lines) != 5 || len(change.Tests) != len(tree.Tests) {
		t.Errorf("the change is %+v", change)
	}
}

func TestBeginningWith(t *testing.T) {
	var plan Plan
	for name := range strings.FieldsSeq("a b c d") {
		plan = append(plan, Step{Part: &Part{Name: name}})
	}
	if got := strings.Join(plan.BeginningWith(strings.Fields("d absent b d")).Names(), " "); got != "d b a c" {
		t.Errorf("the plan is %s", got)
	}
}

func TestSetupCountsOnceAgainstTheColdBudget(t *testing.T) {
	tree := &Tree{}
	for _, p := range []Part{
		{Name: "first", Seconds: 1, Build: Race},
		{Name: "second", Seconds: 2, Build: Race},
		{Name: "third", Seconds: selectionSeconds - 3, Needs: "releases"},
		{Name: "fourth", Seconds: selectionSeconds - 3},
	} {
		p.Tier = Selected
		p.About = "disk"
		tree.Steps = append(tree.Steps, Step{Part: &p})
	}
	plan, _ := tree.PlanCI(&Change{Lines: map[string]int{"disk/disk.go": 1}})
	if got := strings.Join(plan.Names(), " "); got != "first second fourth" {
		t.Errorf("the plan is %s", got)
	}
}

const allKindsOfTests = `package p
func TestMain(m *testing.M) {}
func Testify() {}
func (s suite) TestMethod() {}
func ExampleCompiled() {}
func Test(t *testing.T) {}
func Test_under(*testing.T) {}
func FuzzA(f *testing.F) {}
func Example() {
	// Output: 1
}
func TestDirect(t *testing.T) {
	loopdev.NeedsDirect(t)
}
`

func TestParseFileFindsWhatGoTestRuns(t *testing.T) {
	f, err := parseFile("a_test.go", allKindsOfTests)
	if err != nil {
		t.Fatal(err)
	}
	if got := describe(Plan{{&Part{}, f.tests}}); got != ":Test :Test_under :FuzzA :Example :TestDirect" {
		t.Errorf("found %s", got)
	}
	for _, test := range f.tests {
		if test.UserMode != (test.Name == "TestDirect") {
			t.Errorf("%s: UserMode is %v", test.Name, test.UserMode)
		}
	}
}

func FuzzParseFile(f *testing.F) {
	f.Add(allKindsOfTests)
	f.Add("\ufeff" + strings.ReplaceAll(diskTestText, "\n", "\r\n"))
	f.Fuzz(func(t *testing.T, text string) {
		file, err := parseFile("a_test.go", text)
		if err != nil {
			return
		}
		for _, test := range file.tests {
			if !strings.Contains(file.testText(test.Name), test.Name) {
				t.Errorf("the text of %s lacks its function", test.Name)
			}
		}
	})
}
