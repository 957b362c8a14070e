// Reads the declarations of types from modules in the module cache. Nothing of them is compiled.
package main

import (
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"log"
	"os/exec"
	"path"
	"path/filepath"
	"strconv"
	"strings"
)

type source struct {
	// The folder of each module, and the packages by their import paths.
	modules  map[string]string
	packages map[string]*pkg
}

type pkg struct {
	path  string
	group string
	types map[string]*declaration
}

type declaration struct {
	// Such as apps/v1.Deployment.
	name string
	pkg  *pkg
	expr ast.Expr
	// All comments between the declaration before and this one.
	comments string
	imports  map[string]string
}

func newSource() *source {
	return &source{modules: map[string]string{}, packages: map[string]*pkg{}}
}

func (s *source) add(module, version string) {
	output, err := exec.Command("go", "mod", "download", "-json", module+"@"+version).Output()
	var downloaded struct{ Dir string }
	if err != nil || json.Unmarshal(output, &downloaded) != nil {
		log.Fatalf("cannot download %s@%s: %s", module, version, output)
	}
	s.modules[module] = downloaded.Dir
}

// Returns the import paths of the packages with the kinds that an API server stores.
func (s *source) apiPackages() []string {
	paths := []string{
		"k8s.io/apiextensions-api/pkg/apis/apiextensions/v1",
		"k8s.io/kube-aggregator/pkg/apis/apiregistration/v1",
		"k8s.io/kube-aggregator/pkg/apis/apiregistration/v1beta1",
	}
	files, _ := filepath.Glob(s.modules["k8s.io/api"] + "/*/v*/register.go")
	for _, file := range files {
		paths = append(paths, "k8s.io/api"+strings.TrimPrefix(filepath.Dir(file), s.modules["k8s.io/api"]))
	}
	return paths
}

func (s *source) load(importPath string) *pkg {
	if loaded := s.packages[importPath]; loaded != nil {
		return loaded
	}
	p := &pkg{path: importPath, types: map[string]*declaration{}}
	s.packages[importPath] = p
	parts := strings.SplitN(importPath, "/", 3)
	files, _ := filepath.Glob(filepath.Join(s.modules[path.Join(parts[:2]...)], parts[2], "*.go"))
	for _, file := range files {
		if strings.Contains(filepath.Base(file), "generated") || strings.HasSuffix(file, "_test.go") {
			continue
		}
		parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.ParseComments)
		if err != nil {
			log.Fatal(err)
		}
		p.addFile(parsed)
	}
	return p
}

func (p *pkg) addFile(file *ast.File) {
	imports := map[string]string{}
	for _, imported := range file.Imports {
		importPath, _ := strconv.Unquote(imported.Path.Value)
		if imported.Name != nil {
			imports[imported.Name.Name] = importPath
		} else {
			imports[path.Base(importPath)] = importPath
		}
	}
	previousEnd := file.Package
	for _, decl := range file.Decls {
		comments := ""
		for _, group := range file.Comments {
			if previousEnd < group.Pos() && group.End() < decl.Pos() {
				comments += group.Text()
			}
		}
		previousEnd = decl.End()
		ast.Inspect(decl, func(node ast.Node) bool {
			switch spec := node.(type) {
			case *ast.TypeSpec:
				name := path.Base(path.Dir(p.path)) + "/" + p.version() + "." + spec.Name.Name
				p.types[spec.Name.Name] = &declaration{name, p, spec.Type, comments, imports}
			case *ast.ValueSpec:
				if literal, ok := groupName(spec); ok {
					p.group, _ = strconv.Unquote(literal.Value)
				}
			}
			_, isDeclaration := node.(*ast.GenDecl)
			return isDeclaration
		})
	}
}

func groupName(spec *ast.ValueSpec) (*ast.BasicLit, bool) {
	if spec.Names[0].Name != "GroupName" || len(spec.Values) == 0 {
		return nil, false
	}
	literal, ok := spec.Values[0].(*ast.BasicLit)
	return literal, ok
}

func (p *pkg) version() string {
	return path.Base(p.path)
}

func (d *declaration) has(marker string) bool {
	return strings.Contains(d.comments, marker)
}
