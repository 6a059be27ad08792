package tiers

import (
	"go/ast"
	"go/parser"
	"go/token"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// ModulePrefix begins the import path of each package of the module.
const ModulePrefix = "lunar/"

// Test is a test, a fuzz target, or an example with output.
type Test struct {
	Folder, Name string
	UserMode     bool // its body calls loopdev.NeedsDirect
	Peer         bool // its file needs the tag giouring

	file *sourceFile
}

// IsUnit reports whether the test lies outside the end-to-end packages.
func (t *Test) IsUnit() bool { return !within(fullPath("e2e"), t.Folder) }

// uses reports whether the test refers to a name, directly or through its package's test files.
func (t *Test) uses(name string) bool {
	files := t.file.pkg.testFiles
	return slices.ContainsFunc(files, func(f *sourceFile) bool { return strings.Contains(f.text, name) }) &&
		slices.ContainsFunc(reachable(t.Name, files...), func(d *declaration) bool { return d.references()[name] })
}

// sourcePackage is a folder with Go files.
type sourcePackage struct {
	imports, testImports []string // folders of the module
	testFiles            []*sourceFile
}

// sourceFile is a parsed Go file. Only a test file has declarations.
type sourceFile struct {
	path, text   string
	pkg          *sourcePackage
	imports      []string
	declarations map[string][]*declaration // methods of different types may share a name
	tests        []*Test
}

// declaration is a top-level function, type, variable or constant.
type declaration struct {
	text       string
	references func() map[string]bool // identifiers, and qualified names such as "seeds.List"
}

var (
	testFunction  = regexp.MustCompile(`^(Test|Fuzz|Example)(\P{Ll}|$)`)
	exampleOutput = regexp.MustCompile(`(?i)//\s*(unordered )?output:`)
)

func parseFile(path, text string) (*sourceFile, error) {
	mode := parser.SkipObjectResolution
	if !strings.HasSuffix(path, "_test.go") {
		mode |= parser.ImportsOnly
	}
	syntax, err := parser.ParseFile(token.NewFileSet(), path, text, mode)
	if err != nil {
		return nil, err
	}
	f := &sourceFile{path: path, text: text, declarations: map[string][]*declaration{}}
	for _, spec := range syntax.Imports {
		importPath, _ := strconv.Unquote(spec.Path.Value)
		if folder, ok := strings.CutPrefix(importPath, ModulePrefix); ok {
			f.imports = append(f.imports, folder)
		}
	}
	for _, node := range syntax.Decls {
		d := &declaration{
			text:       text[node.Pos()-syntax.FileStart : node.End()-syntax.FileStart],
			references: sync.OnceValue(func() map[string]bool { return references(node) }),
		}
		for _, name := range declaredNames(node) {
			f.declarations[name] = append(f.declarations[name], d)
		}
		if function, ok := node.(*ast.FuncDecl); ok && isTest(function, d.text) {
			f.tests = append(f.tests, &Test{
				Name:     function.Name.Name,
				UserMode: strings.Contains(d.text, "\n\tloopdev.NeedsDirect("),
				Peer:     strings.HasPrefix(text, "//go:build giouring"),
				file:     f,
			})
		}
	}
	return f, nil
}

func isTest(function *ast.FuncDecl, text string) bool {
	name := function.Name.Name
	return function.Recv == nil && name != "TestMain" && testFunction.MatchString(name) &&
		(!strings.HasPrefix(name, "Example") || exampleOutput.MatchString(text))
}

func declaredNames(node ast.Decl) (names []string) {
	switch node := node.(type) {
	case *ast.FuncDecl:
		names = append(names, node.Name.Name)
	case *ast.GenDecl:
		for _, spec := range node.Specs {
			switch spec := spec.(type) {
			case *ast.TypeSpec:
				names = append(names, spec.Name.Name)
			case *ast.ValueSpec:
				for _, name := range spec.Names {
					names = append(names, name.Name)
				}
			}
		}
	}
	return names
}

func references(root ast.Node) map[string]bool {
	names := map[string]bool{}
	for node := range ast.Preorder(root) {
		switch node := node.(type) {
		case *ast.Ident:
			names[node.Name] = true
		case *ast.SelectorExpr:
			if qualifier, ok := node.X.(*ast.Ident); ok {
				names[qualifier.Name+"."+node.Sel.Name] = true
			}
		}
	}
	return names
}

// reachable returns the declarations of a name, and all that these refer to in the files. It matches by name and not
// by type, so it may return too many.
func reachable(start string, files ...*sourceFile) (found []*declaration) {
	visit([]string{start}, func(name string) (next []string) {
		for _, f := range files {
			for _, d := range f.declarations[name] {
				found = append(found, d)
				for reference := range d.references() {
					next = append(next, reference)
				}
			}
		}
		return next
	})
	return found
}

// visit calls neighbors once for each node of a graph that is reachable from start.
func visit(start []string, neighbors func(string) []string) {
	seen := map[string]bool{}
	for queue := slices.Clone(start); len(queue) > 0; queue = queue[1:] {
		if !seen[queue[0]] {
			seen[queue[0]] = true
			queue = append(queue, neighbors(queue[0])...)
		}
	}
}

// testText returns the source of a test and of the helpers that the test uses in this file.
func (f *sourceFile) testText(name string) string {
	var texts []string
	for _, d := range reachable(name, f) {
		texts = append(texts, d.text)
	}
	slices.Sort(texts)
	return strings.Join(texts, "\n")
}
