// Checks that this suite runs every test that the published package exports.

package kubernetes

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"kvd/tests/suite"
)

const publishedPackage = "k8s.io/apiserver/pkg/storage/testing"

func TestEveryPublishedTestIsRun(t *testing.T) {
	output, err := exec.Command("go", "list", "-mod=readonly", "-modfile="+moduleFile, "-f", "{{.Dir}}", publishedPackage).Output()
	suite.Must(t, err)
	notRun := map[string]bool{}
	isTest := regexp.MustCompile(`^Run(Optional)?(Test|Watch|Send)`)
	for _, file := range parseDir(t, strings.TrimSpace(string(output))) {
		for _, declaration := range file.Decls {
			function, ok := declaration.(*ast.FuncDecl)
			if ok && function.Recv == nil && isTest.MatchString(function.Name.Name) {
				notRun[function.Name.Name] = true
			}
		}
	}
	if len(notRun) < 50 {
		t.Fatalf("%s has only %d matching tests; update the pattern isTest", publishedPackage, len(notRun))
	}
	for _, file := range parseDir(t, ".") {
		ast.Inspect(file, func(node ast.Node) bool {
			if selector, ok := node.(*ast.SelectorExpr); ok {
				delete(notRun, selector.Sel.Name)
			}
			return true
		})
	}
	for name := range notRun {
		t.Errorf("%s is not run", name)
	}
}

func parseDir(t *testing.T, dir string) []*ast.File {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(dir, "*.go"))
	suite.Must(t, err)
	var files []*ast.File
	for _, path := range paths {
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
		suite.Must(t, err)
		files = append(files, file)
	}
	return files
}
