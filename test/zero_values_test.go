package test

import (
	"context"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/clientconfig"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/replay"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// constructors lists every exported type that has methods. The map's value names the function that
// returns a usable instance. It is empty if no method may panic on the zero value.
var constructors = map[reflect.Type]string{
	reflect.TypeFor[marshal.Admin]():           "KafkaCluster.Admin",
	reflect.TypeFor[marshal.Batch]():           "",
	reflect.TypeFor[marshal.BatchErrors]():     "",
	reflect.TypeFor[marshal.BatchOptions]():    "",
	reflect.TypeFor[marshal.Claim]():           "NewTestClaim",
	reflect.TypeFor[marshal.ClaimedError]():    "",
	reflect.TypeFor[marshal.Condition]():       "",
	reflect.TypeFor[marshal.Consumer]():        "Marshaler.NewConsumer",
	reflect.TypeFor[marshal.ConsumerOptions](): "",
	reflect.TypeFor[marshal.Event]():           "",
	reflect.TypeFor[marshal.EventKind]():       "",
	reflect.TypeFor[marshal.GroupState]():      "",
	reflect.TypeFor[marshal.KafkaCluster]():    "Dial",
	reflect.TypeFor[marshal.KeyLag]():          "",
	reflect.TypeFor[marshal.KeyState]():        "",
	reflect.TypeFor[marshal.Marshaler]():       "NewMarshaler",
	reflect.TypeFor[marshal.Message]():         "",
	reflect.TypeFor[marshal.NotFoundError]():   "",
	reflect.TypeFor[marshal.PartitionError]():  "",
	reflect.TypeFor[marshal.Reader]():          "NewReader",
	reflect.TypeFor[marshal.ReaderConfig]():    "",
	reflect.TypeFor[marshal.ReplayOptions]():   "",
	reflect.TypeFor[marshal.RunOptions]():      "",
	reflect.TypeFor[marshal.State]():           "",

	reflect.TypeFor[clientconfig.Config](): "",

	reflect.TypeFor[testutil.ActiveFault](): "Faults.Add",
	reflect.TypeFor[testutil.Authority]():   "NewAuthority",
	reflect.TypeFor[testutil.Cluster]():     "NewCluster",
	reflect.TypeFor[testutil.Duplicate]():   "",
	reflect.TypeFor[testutil.Effect]():      "",
	reflect.TypeFor[testutil.Failover]():    "",
	reflect.TypeFor[testutil.Faults]():      "Cluster.Faults",
	reflect.TypeFor[testutil.Finding]():     "",
	reflect.TypeFor[testutil.Finish]():      "",
	reflect.TypeFor[testutil.Handout]():     "",
	reflect.TypeFor[testutil.HandoutLog]():  "OpenHandoutLog",
	reflect.TypeFor[testutil.Handover]():    "",
	reflect.TypeFor[testutil.Holding]():     "",
	reflect.TypeFor[testutil.Linearity]():   "",
	reflect.TypeFor[testutil.Place]():       "",
	reflect.TypeFor[testutil.Span]():        "",
	reflect.TypeFor[testutil.Unusual]():     "",
	reflect.TypeFor[testutil.Verdict]():     "",

	reflect.TypeFor[replay.Finding](): "",
	reflect.TypeFor[replay.Result]():  "",

	reflect.TypeFor[workers.Connection](): "",
	reflect.TypeFor[workers.Load]():       "StartLoad",
	reflect.TypeFor[workers.Member]():     "Open",
	reflect.TypeFor[workers.Process]():    "Start",
}

// publicFiles parses the public packages, including the contrib modules.
func publicFiles(t *testing.T) (files []*ast.File) {
	public := []string{"clientconfig", "contrib", "statuspage", "testutil"}
	require.NoError(t, filepath.WalkDir("..", func(path string, entry fs.DirEntry, err error) error {
		top, _, _ := strings.Cut(strings.TrimPrefix(path, "../"), "/")
		switch {
		case err != nil:
			return err
		case entry.IsDir() && path != ".." && (!slices.Contains(public, top) || entry.Name() == "internal"):
			return fs.SkipDir
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		files = append(files, file)
		return err
	}))
	return files
}

// typesWithMethods returns the exported types that declare an exported method or embed a type, as in
// "testutil.Cluster".
func typesWithMethods(t *testing.T) (names []string) {
	for _, file := range publicFiles(t) {
		for node := range ast.Preorder(file) {
			if name := typeGivenMethods(node); ast.IsExported(name) {
				names = append(names, file.Name.Name+"."+name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// typeGivenMethods returns the name of the type to which a declaration may add exported methods, or "".
func typeGivenMethods(node ast.Node) string {
	switch n := node.(type) {
	case *ast.FuncDecl:
		if n.Recv != nil && n.Name.IsExported() {
			for part := range ast.Preorder(n.Recv.List[0].Type) {
				if name, ok := part.(*ast.Ident); ok {
					return name.Name
				}
			}
		}
	case *ast.TypeSpec:
		s, ok := n.Type.(*ast.StructType)
		if ok && slices.ContainsFunc(s.Fields.List, func(f *ast.Field) bool { return f.Names == nil }) {
			return n.Name.Name
		}
	}
	return ""
}

func TestEveryTypeWithMethodsIsTestedAsAZeroValue(t *testing.T) {
	var listed []string
	for typ := range constructors {
		listed = append(listed, typ.String())
	}
	assert.ElementsMatch(t, listed, typesWithMethods(t), "update constructors; a type in contrib needs such a test in its own module")
}

// plausibleArgument returns an argument that gets past a method's validation.
func plausibleArgument(ctx context.Context, typ reflect.Type) reflect.Value {
	v := reflect.New(typ).Elem()
	switch {
	case typ == reflect.TypeFor[context.Context]():
		v.Set(reflect.ValueOf(ctx))
	case typ.Kind() == reflect.String:
		v.SetString("name")
	case v.CanInt():
		v.SetInt(1)
	case typ.Kind() == reflect.Pointer:
		v.Set(reflect.New(typ.Elem()))
	case typ.Kind() == reflect.Slice:
		v.Set(reflect.Append(v, plausibleArgument(ctx, typ.Elem())))
	case typ.Kind() == reflect.Func:
		v.Set(reflect.MakeFunc(typ, func([]reflect.Value) (results []reflect.Value) {
			for out := range typ.Outs() {
				results = append(results, reflect.Zero(out)) // a zero result (false) also stops an iterator
			}
			return results
		}))
	}
	return v
}

// panicOf calls a function, and then the functions and iterators that it returns. It returns the text of
// the panic, or "".
func panicOf(f reflect.Value, argument func(reflect.Type) reflect.Value) (text string) {
	defer func() {
		if r := recover(); r != nil {
			text = fmt.Sprint(r)
		}
	}()
	var args []reflect.Value
	for in := range f.Type().Ins() {
		args = append(args, argument(in))
	}
	call := f.Call
	if f.Type().IsVariadic() {
		call = f.CallSlice
	}
	for _, result := range call(args) {
		if result.Kind() == reflect.Func && !result.IsNil() {
			text += panicOf(result, argument)
		}
	}
	return text
}

func TestZeroValuePanicsNameTheConstructor(t *testing.T) {
	t.Chdir(t.TempDir()) // some methods write to the path that they are given
	for typ, constructor := range constructors {
		pointer := reflect.PointerTo(typ)
		for method := range pointer.Methods() {
			receivers := map[string]reflect.Value{"zero": reflect.New(typ)}
			if constructor != "" && strings.HasPrefix(typ.String(), "marshal.") { // also try a nil receiver, which a hook sees if it runs before NewConsumer returns
				receivers["nil"] = reflect.Zero(pointer)
			}
			for kind, receiver := range receivers {
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
				text := panicOf(receiver.Method(method.Index), func(in reflect.Type) reflect.Value { return plausibleArgument(ctx, in) })
				cancel()
				if text != "" && (constructor == "" || !strings.Contains(text, constructor) || strings.Contains(text, "runtime error")) {
					t.Errorf("%s %v.%s panics without saying how to get a real one: %s", kind, typ, method.Name, text)
				}
			}
		}
	}
}
