package describe

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/constant"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"regexp"
	"strings"
	"time"
)

// goComments holds what the source of package api says beyond its types.
type goComments struct {
	docs      map[string]string      // by Type, Type.Field or Client.Method
	values    map[string][]enumValue // the string constants of each named type
	constants map[string]string      // the value of each constant whose name is no plain word
}

type enumValue struct{ value, doc string }

func readComments(dir string) (*goComments, error) {
	paths, _ := filepath.Glob(filepath.Join(dir, "*.go"))
	set := token.NewFileSet()
	var files []*ast.File
	for _, path := range paths {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		f, err := parser.ParseFile(set, path, nil, parser.ParseComments)
		if err != nil {
			return nil, err
		}
		files = append(files, f)
	}
	if len(files) == 0 {
		return nil, fmt.Errorf("%s has no Go files", dir)
	}
	// Only constants are needed, so the errors about other imports do not matter.
	config := types.Config{Importer: durationImporter{}, IgnoreFuncBodies: true, Error: func(error) {}}
	pkg, _ := config.Check("api", set, files, nil)
	c := &goComments{map[string]string{}, map[string][]enumValue{}, map[string]string{}}
	for _, f := range files {
		for _, decl := range f.Decls {
			c.addDecl(pkg.Scope(), decl)
		}
	}
	return c, nil
}

// durationImporter gives each imported package the units of time.Duration and nothing else.
type durationImporter struct{}

func (durationImporter) Import(path string) (*types.Package, error) {
	pkg := types.NewPackage(path, filepath.Base(path))
	duration := types.NewNamed(types.NewTypeName(0, pkg, "Duration", nil), types.Typ[types.Int64], nil)
	units := map[string]time.Duration{"Millisecond": time.Millisecond, "Second": time.Second, "Minute": time.Minute, "Hour": time.Hour}
	for name, d := range units {
		pkg.Scope().Insert(types.NewConst(0, pkg, name, duration, constant.MakeInt64(int64(d))))
	}
	pkg.MarkComplete()
	return pkg, nil
}

func (c *goComments) addDecl(scope *types.Scope, decl ast.Decl) {
	switch d := decl.(type) {
	case *ast.FuncDecl:
		if d.Recv != nil && strings.HasSuffix(types.ExprString(d.Recv.List[0].Type), "Client") {
			c.docs["Client."+d.Name.Name] = oneLine(d.Doc)
		}
	case *ast.GenDecl:
		for _, spec := range d.Specs {
			switch s := spec.(type) {
			case *ast.TypeSpec:
				c.addType(s, cmp.Or(s.Doc, d.Doc))
			case *ast.ValueSpec:
				if k, ok := scope.Lookup(s.Names[0].Name).(*types.Const); ok && k.Exported() {
					c.addConstant(k, oneLine(s.Comment))
				}
			}
		}
	}
}

func (c *goComments) addType(s *ast.TypeSpec, doc *ast.CommentGroup) {
	c.docs[s.Name.Name] = oneLine(doc)
	if fields, ok := s.Type.(*ast.StructType); ok {
		for _, f := range fields.Fields.List {
			for _, name := range f.Names {
				c.docs[s.Name.Name+"."+name.Name] = oneLine(cmp.Or(f.Comment, f.Doc))
			}
		}
	}
}

var (
	goName       = regexp.MustCompile(`\b[A-Z]\w*`)
	compoundName = regexp.MustCompile(`[a-z][A-Z]`)
)

func (c *goComments) addConstant(k *types.Const, doc string) {
	text := k.Val().ExactString()
	if k.Type().String() == "time.Duration" {
		ns, _ := constant.Int64Val(k.Val())
		text = time.Duration(ns).String()
	}
	if compoundName.MatchString(k.Name()) {
		c.constants[k.Name()] = text
	}
	if t, ok := k.Type().(*types.Named); ok && k.Val().Kind() == constant.String {
		c.values[t.Obj().Name()] = append(c.values[t.Obj().Name()], enumValue{constant.StringVal(k.Val()), doc})
	}
}

func oneLine(g *ast.CommentGroup) string { return strings.Join(strings.Fields(g.Text()), " ") }

var goWords = strings.NewReplacer("nil:", "absent:", "Nil fields", "Absent fields",
	"ctx ends", "the connection closes", "The end of ctx", "Closing the connection")

// reword replaces Go's names in a comment: fields by their JSON names, constants by their values.
func (c *goComments) reword(text string, fields map[string]string) string {
	return goName.ReplaceAllStringFunc(goWords.Replace(text), func(word string) string {
		if name, ok := fields[word]; ok && word != strings.ToUpper(word) {
			return "`" + name + "`"
		}
		return cmp.Or(c.constants[word], word)
	})
}

// sentence returns the comment of a type or method without the name that begins it.
func (c *goComments) sentence(key string, fields map[string]string) string {
	_, text, _ := strings.Cut(c.docs[key], " ")
	return capitalize(c.reword(strings.TrimPrefix(strings.TrimPrefix(text, "is "), "are "), fields))
}

func capitalize(text string) string {
	n := min(1, len(text))
	return strings.ToUpper(text[:n]) + text[n:]
}
