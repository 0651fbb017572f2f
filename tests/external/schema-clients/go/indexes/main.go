// franz-go's sr writes generated messages, or names those of records. See ../../indexes.py.
package main

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"log"
	"os"

	"github.com/twmb/franz-go/pkg/sr"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
)

type protoFile struct {
	Package  string
	Source   string
	Messages []protoreflect.FullName
}

type request struct {
	URL         string
	Descriptors string
	Files       []protoFile
	Records     [][]byte
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// indexesOf follows Java's rule for a schema that is registered as source: map fields take no index. The library
// leaves the indexes to its caller.
func indexesOf(message protoreflect.Descriptor) []int {
	parent, isNested := message.Parent().(protoreflect.MessageDescriptor)
	if !isNested {
		return []int{message.Index()}
	}
	index := 0
	for sibling := range message.Index() {
		if !parent.Messages().Get(sibling).IsMapEntry() {
			index++
		}
	}
	return append(indexesOf(parent), index)
}

func write(registry *sr.Client, input request) [][]byte {
	var set descriptorpb.FileDescriptorSet
	check(proto.Unmarshal(must(os.ReadFile(input.Descriptors)), &set))
	descriptors := must(protodesc.NewFiles(&set))
	var records [][]byte
	for _, file := range input.Files {
		schema := sr.Schema{Schema: file.Source, Type: sr.TypeProtobuf}
		id := must(registry.CreateSchema(context.Background(), "go-"+file.Package, schema)).ID
		for _, name := range file.Messages {
			descriptor := must(descriptors.FindDescriptorByName(name)).(protoreflect.MessageDescriptor)
			message := dynamicpb.NewMessage(descriptor)
			message.Set(descriptor.Fields().ByNumber(1), protoreflect.ValueOfInt32(9))
			serde := sr.NewSerde()
			serde.Register(id, message, sr.Index(indexesOf(descriptor)...),
				sr.EncodeFn(func(v any) ([]byte, error) { return proto.Marshal(v.(proto.Message)) }))
			records = append(records, must(serde.Encode(message)))
		}
	}
	return records
}

// messageOf follows a record's indexes through the descriptor that the registry serves.
func messageOf(registry *sr.Client, files map[int]protoreflect.FileDescriptor, record []byte) protoreflect.FullName {
	var header sr.ConfluentHeader
	id, rest, err := header.DecodeID(record)
	check(err)
	indexes, _, err := header.DecodeIndex(rest, 0)
	check(err)
	if files[id] == nil {
		schema := must(registry.SchemaByID(sr.WithParams(context.Background(), sr.Format("serialized")), id))
		var file descriptorpb.FileDescriptorProto
		check(proto.Unmarshal(must(base64.StdEncoding.DecodeString(schema.Schema)), &file))
		files[id] = must(protodesc.NewFile(&file, nil))
	}
	var name protoreflect.FullName
	messages := files[id].Messages()
	for _, index := range indexes {
		if index >= messages.Len() {
			return "none"
		}
		name = messages.Get(index).FullName()
		messages = messages.Get(index).Messages()
	}
	return name
}

func main() {
	var input request
	check(json.NewDecoder(os.Stdin).Decode(&input))
	registry := must(sr.NewClient(sr.URLs(input.URL)))
	output := json.NewEncoder(os.Stdout)
	if os.Args[1] == "write" {
		check(output.Encode(write(registry, input)))
		return
	}
	files := map[int]protoreflect.FileDescriptor{}
	var names []protoreflect.FullName
	for _, record := range input.Records {
		names = append(names, messageOf(registry, files, record))
	}
	check(output.Encode(names))
}
