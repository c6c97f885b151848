// Command secured produces and consumes with franz-go over TLS and SASL. Its argument is a JSON
// object with the fields of profile.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/jcmturner/gokrb5/v8/client"
	"github.com/jcmturner/gokrb5/v8/config"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/kerberos"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

type profile struct {
	Address, Topic, CA, Certificate, Key string
	// Password is the token for OAUTHBEARER, and the path of the keytab for GSSAPI.
	Mechanism, User, Password string
}

func (p profile) tls() (*tls.Config, error) {
	authority, err := os.ReadFile(p.CA)
	if err != nil {
		return nil, err
	}
	settings := &tls.Config{RootCAs: x509.NewCertPool()}
	settings.RootCAs.AppendCertsFromPEM(authority)
	if p.Certificate == "" {
		return settings, nil
	}
	identity, err := tls.LoadX509KeyPair(p.Certificate, p.Key)
	settings.Certificates = []tls.Certificate{identity}
	return settings, err
}

func (p profile) sasl() (sasl.Mechanism, error) {
	switch p.Mechanism {
	case "PLAIN":
		return plain.Auth{User: p.User, Pass: p.Password}.AsMechanism(), nil
	case "SCRAM-SHA-256":
		return scram.Auth{User: p.User, Pass: p.Password}.AsSha256Mechanism(), nil
	case "SCRAM-SHA-512":
		return scram.Auth{User: p.User, Pass: p.Password}.AsSha512Mechanism(), nil
	case "OAUTHBEARER":
		return oauth.Auth{Token: p.Password}.AsMechanism(), nil
	}
	keys, err := keytab.Load(p.Password)
	if err != nil {
		return nil, err
	}
	settings, err := config.Load(os.Getenv("KRB5_CONFIG"))
	if err != nil {
		return nil, err
	}
	user := client.NewWithKeytab(p.User, settings.LibDefaults.DefaultRealm, keys, settings, client.DisablePAFXFAST(true))
	return kerberos.Auth{Client: user, Service: "kafka", PersistAfterAuth: true}.AsMechanism(), nil
}

func run() error {
	var p profile
	if err := json.Unmarshal([]byte(os.Args[1]), &p); err != nil {
		return err
	}
	settings, err := p.tls()
	if err != nil {
		return err
	}
	options := []kgo.Opt{
		kgo.SeedBrokers(p.Address), kgo.DialTLSConfig(settings), kgo.AllowAutoTopicCreation(),
		kgo.ConsumerGroup(p.Topic), kgo.ConsumeTopics(p.Topic), kgo.MetadataMinAge(100 * time.Millisecond),
	}
	if p.Mechanism != "" {
		mechanism, err := p.sasl()
		if err != nil {
			return err
		}
		options = append(options, kgo.SASL(mechanism))
	}
	c, err := kgo.NewClient(options...)
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 60*time.Second)
	defer cancel()
	if err := c.ProduceSync(ctx, &kgo.Record{Topic: p.Topic, Value: []byte(p.Topic)}).FirstErr(); err != nil {
		return err
	}
	fetches := c.PollFetches(ctx)
	if err := fetches.Err(); err != nil {
		return err
	}
	if records := fetches.Records(); len(records) != 1 || string(records[0].Value) != p.Topic {
		return errors.New("the consumer received other records")
	}
	return c.CommitUncommittedOffsets(ctx)
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
