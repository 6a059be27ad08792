package tiers

import (
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
)

// Tree holds a checkout's tests, divided among the parts of a table.
type Tree struct {
	Tests []*Test
	Steps Plan // each part with all its tests, in the order of the tiers

	root     string
	packages map[string]*sourcePackage
}

// Step is a part with the tests to run.
type Step struct {
	*Part
	Run []*Test
}

// Folders returns the packages of the step's tests.
func (s Step) Folders() (folders []string) {
	for _, t := range s.Run {
		folders = append(folders, t.Folder)
	}
	slices.Sort(folders)
	return slices.Compact(folders)
}

// Only returns the step with the wanted tests.
func (s Step) Only(wanted func(*Test) bool) Step { return Step{s.Part, keep(s.Run, wanted)} }

// Load reads the module at root.
func Load(root string, table []Part) (*Tree, error) {
	tree := &Tree{root: root, packages: map[string]*sourcePackage{}}
	err := fs.WalkDir(os.DirFS(root), ".", func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil || file == ".":
			return err
		case entry.IsDir() && (file == "build" || entry.Name() == "testdata" || ignoredByGo(entry.Name())):
			return fs.SkipDir
		case strings.HasSuffix(file, ".go") && !ignoredByGo(entry.Name()):
			return tree.addFile(file)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	owned := map[*Test]bool{}
	for _, part := range table {
		step := Step{&part, part.filter(tree.Tests)}
		if part.ownsTests() {
			step = step.Only(func(t *Test) bool { return !owned[t] })
			for _, t := range step.Run {
				owned[t] = true
			}
		}
		tree.Steps = append(tree.Steps, step)
	}
	slices.SortStableFunc(tree.Steps, func(a, b Step) int { return int(a.Tier - b.Tier) })
	return tree, nil
}

func ignoredByGo(name string) bool { return name[0] == '.' || name[0] == '_' }

func (tree *Tree) addFile(file string) error {
	text, err := os.ReadFile(path.Join(tree.root, file))
	if err != nil {
		return err
	}
	f, err := parseFile(file, string(text))
	if err != nil {
		return err
	}
	folder := path.Dir(file)
	if tree.packages[folder] == nil {
		tree.packages[folder] = &sourcePackage{}
	}
	f.pkg = tree.packages[folder]
	if !strings.HasSuffix(file, "_test.go") {
		f.pkg.imports = append(f.pkg.imports, f.imports...)
		return nil
	}
	f.pkg.testImports = append(f.pkg.testImports, f.imports...)
	f.pkg.testFiles = append(f.pkg.testFiles, f)
	for _, t := range f.tests {
		t.Folder = folder
		tree.Tests = append(tree.Tests, t)
	}
	return nil
}

// dependencies returns the packages that a step's tests import, or run as lunard and lunarctl.
func (tree *Tree) dependencies(s Step) map[string]bool {
	var start []string
	for _, folder := range s.Folders() {
		start = append(start, folder)
		start = append(start, tree.packages[folder].testImports...)
	}
	if len(s.Run) == 0 || !s.Run[0].IsUnit() {
		start = append(start, fullPath("cmd/lunard"), fullPath("cmd/lunarctl"))
	}
	found := map[string]bool{}
	visit(start, func(folder string) []string {
		found[folder] = true
		if pkg := tree.packages[folder]; pkg != nil {
			return pkg.imports
		}
		return nil
	})
	return found
}
