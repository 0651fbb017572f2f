// franz-go's sr writes and reads all three formats. See ../trial.py.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/hamba/avro/v2"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
	"github.com/twmb/franz-go/pkg/sr"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
)

type point struct {
	X int64 `avro:"x" json:"x"`
}

type order struct {
	At   point   `avro:"at" json:"at"`
	Note *string `avro:"note" json:"note"`
}

var ctx context.Context

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func expect(what string, found, wanted any) {
	if a, b := must(json.Marshal(found)), must(json.Marshal(wanted)); string(a) != string(b) {
		log.Fatalf("%s: %s, not %s", what, a, b)
	}
}

func secured() *tls.Config {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(os.Getenv("SASL_CA"))))
	return &tls.Config{RootCAs: roots}
}

// through sends a value, and returns what a consumer decodes.
func through(topic string, serde *sr.Serde, value any) any {
	user := scram.Auth{User: os.Getenv("SASL_USER"), Pass: os.Getenv("SASL_PASSWORD")}
	client := must(kgo.NewClient(kgo.SeedBrokers(strings.Split(os.Getenv("KAFKA"), ",")...), kgo.DialTLSConfig(secured()),
		kgo.SASL(user.AsSha512Mechanism()), kgo.AllowAutoTopicCreation(), kgo.MetadataMinAge(100*time.Millisecond)))
	defer client.Close()
	must(client.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: must(serde.Encode(value))}).First())
	client.AddConsumeTopics(topic)
	fetches := client.PollRecords(ctx, 1)
	return must(serde.DecodeNew(must(fetches.Records(), fetches.Err())[0].Value))
}

// evolve registers the referenced schema and both versions, and returns the id of the second.
func evolve(registry *sr.Client, topic string, of sr.SchemaType, name, referenced string, versions ...string) int {
	reference := must(registry.CreateSchema(ctx, topic+"-shared", sr.Schema{Schema: referenced, Type: of}))
	references := []sr.SchemaReference{{Name: name, Subject: reference.Subject, Version: reference.Version}}
	var latest sr.SubjectSchema
	for _, text := range versions[:2] {
		schema := sr.Schema{Schema: text, Type: of, References: references}
		latest = must(registry.CreateSchema(ctx, topic+"-value", schema))
		expect("the id that is looked up", must(registry.LookupSchema(ctx, topic+"-value", schema)).ID, latest.ID)
	}
	expect("the schema by id", must(registry.SchemaByID(ctx, latest.ID)), latest.Schema)
	expect("the referrers", len(must(registry.SchemaReferences(ctx, reference.Subject, 1))), 2)
	broken := sr.Schema{Schema: versions[2], Type: of, References: references}
	expect("the verdict", must(registry.CheckCompatibility(ctx, topic+"-value", -1, broken)).Is, false)
	_, err := registry.CreateSchema(ctx, topic+"-value", broken)
	rejection, isRejected := errors.AsType[*sr.ResponseError](err)
	expect("the rejection", isRejected && rejection.StatusCode == 409, true)
	return latest.ID
}

func main() {
	var cancel func()
	ctx, cancel = context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	registry := must(sr.NewClient(sr.URLs(strings.Split(os.Getenv("REGISTRIES"), ",")[1]), sr.DialTLSConfig(secured()),
		sr.BasicAuth(os.Getenv("SASL_USER"), os.Getenv("SASL_PASSWORD"))))
	value := order{At: point{X: -3}, Note: new("gift")}

	shared := `{"type":"record","name":"Point","fields":[{"name":"x","type":"long"}]}`
	record := `{"type":"record","name":"Order","fields":[{"name":"at","type":"Point"}%s]}`
	second := fmt.Sprintf(record, `,{"name":"note","type":["null","string"],"default":null}`)
	id := evolve(registry, "go-avro", sr.TypeAvro, "Point", shared,
		fmt.Sprintf(record, ""), second, fmt.Sprintf(record, `,{"name":"needed","type":"int"}`))
	avro.MustParse(shared)
	parsed, serde := avro.MustParse(second), sr.NewSerde()
	serde.Register(id, order{}, sr.EncodeFn(func(v any) ([]byte, error) { return avro.Marshal(parsed, v) }),
		sr.DecodeFn(func(b []byte, v any) error { return avro.Unmarshal(parsed, b, v) }))
	expect("Avro", through("go-avro", serde, value), value)

	object := `{"additionalProperties":false,"properties":{"at":{"$ref":"point.json"}%s}}`
	id = evolve(registry, "go-json", sr.TypeJSON, "point.json", `{"type":"object"}`, fmt.Sprintf(object, ""),
		fmt.Sprintf(object, `,"note":{"type":"string"}`), fmt.Sprintf(object, `,"note":{"type":"null"}`))
	serde = sr.NewSerde()
	serde.Register(id, order{}, sr.EncodeFn(json.Marshal), sr.DecodeFn(json.Unmarshal))
	expect("JSON", through("go-json", serde, value), value)

	// Span has the fields of a message that Go has generated code for.
	file := `syntax = "proto3"; import "unit.proto"; message Times { Unit unit = 1; message Span { int64 seconds = 1; %s } }`
	id = evolve(registry, "go-proto", sr.TypeProtobuf, "unit.proto", `syntax = "proto3"; message Unit {}`,
		fmt.Sprintf(file, ""), fmt.Sprintf(file, "int32 nanos = 2;"), fmt.Sprintf(file, "string nanos = 2;"))
	serde = sr.NewSerde()
	serde.Register(id, &durationpb.Duration{}, sr.Index(0, 0), sr.GenerateFn(func() any { return new(durationpb.Duration) }),
		sr.EncodeFn(func(v any) ([]byte, error) { return proto.Marshal(v.(proto.Message)) }),
		sr.DecodeFn(func(b []byte, v any) error { return proto.Unmarshal(b, v.(proto.Message)) }))
	span := durationpb.New(1500 * time.Millisecond)
	expect("Protobuf", through("go-proto", serde, span), span)

	fmt.Printf("%s\n", must(json.Marshal(map[string][]any{"go-avro": {value}, "go-json": {value}, "go-proto": {span}})))
}
