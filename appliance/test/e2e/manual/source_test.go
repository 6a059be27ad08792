package manual

import (
	"go/ast"
	"go/constant"
	"go/parser"
	"go/token"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab/readme"
)

// source is a parsed package without its tests. The reference needs its comments and unexported declarations.
type source struct {
	fset      *token.FileSet
	files     []*ast.File
	constants map[string]ast.Expr
}

// readSource parses the files that match a pattern below the project's folder.
func readSource(t *testing.T, pattern string) *source {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(readme.Root, pattern))
	check(t, err)
	s := &source{fset: token.NewFileSet(), constants: map[string]ast.Expr{}}
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(s.fset, name, nil, parser.ParseComments|parser.SkipObjectResolution)
		check(t, err)
		s.files = append(s.files, file)
		for _, d := range file.Decls {
			if d, ok := d.(*ast.GenDecl); ok && d.Tok == token.CONST {
				s.addConstants(d.Specs)
			}
		}
	}
	return s
}

func (s *source) addConstants(specs []ast.Spec) {
	for _, spec := range specs {
		if spec, ok := spec.(*ast.ValueSpec); ok {
			for i, value := range spec.Values {
				s.constants[spec.Names[i].Name] = value
			}
		}
	}
}

// nodes returns the nodes of one type, in the order of the files and their text.
func nodes[N ast.Node](s *source) (all []N) {
	for _, file := range s.files {
		for node := range ast.Preorder(file) {
			if n, ok := node.(N); ok {
				all = append(all, n)
			}
		}
	}
	return all
}

// commentAbove returns, as one line, the comment that ends on the line before a node.
func (s *source) commentAbove(n ast.Node) string {
	start := s.fset.Position(n.Pos())
	for _, file := range s.files {
		for _, c := range file.Comments {
			if end := s.fset.Position(c.End()); end.Filename == start.Filename && end.Line == start.Line-1 {
				return strings.Join(strings.Fields(c.Text()), " ")
			}
		}
	}
	return ""
}

// description is commentAbove for a declaration that must have a comment.
func (s *source) description(t *testing.T, n ast.Node) string {
	t.Helper()
	text := s.commentAbove(n)
	if text == "" {
		t.Errorf("%s: the reference needs a comment above this line", s.fset.Position(n.Pos()))
	}
	return text
}

var timeUnits = map[string]time.Duration{"Second": time.Second, "Minute": time.Minute, "Hour": time.Hour}

// value is unknown for a missing constant, and for a constant that needs another package than time.
func (s *source) value(e ast.Expr) constant.Value {
	switch e := e.(type) {
	case *ast.BasicLit:
		return constant.MakeFromLiteral(e.Value, e.Kind, 0)
	case *ast.Ident:
		return s.value(s.constants[e.Name])
	case *ast.SelectorExpr:
		if unit, ok := timeUnits[e.Sel.Name]; ok {
			return constant.MakeInt64(int64(unit))
		}
	case *ast.BinaryExpr:
		x, y := s.value(e.X), s.value(e.Y)
		if e.Op != token.SHL {
			return constant.BinaryOp(x, e.Op, y)
		}
		if bits, ok := constant.Uint64Val(y); ok {
			return constant.Shift(x, e.Op, uint(bits))
		}
	}
	return constant.MakeUnknown()
}

// text returns the value of a constant string, or "".
func (s *source) text(e ast.Expr) string {
	if v := s.value(e); v.Kind() == constant.String {
		return constant.StringVal(v)
	}
	return ""
}

// field returns the constant string that a struct literal has for a field, or "".
func (s *source) field(literal *ast.CompositeLit, name string) string {
	for _, e := range literal.Elts {
		if pair, ok := e.(*ast.KeyValueExpr); ok && isName(pair.Key, name) {
			return s.text(pair.Value)
		}
	}
	return ""
}

func isName(e ast.Expr, name string) bool {
	ident, ok := e.(*ast.Ident)
	return ok && ident.Name == name
}
