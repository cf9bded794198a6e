// Guests adds a name to a guest list in Starling, and prints the list.
// It shows how to call Starling without a client library: see docs/client-authors.md.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"time"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) != 4 {
		log.Fatal("usage: guests URL[,URL...] LIST NAME")
	}
	client := &Client{Nodes: strings.Split(os.Args[1], ","), Token: os.Getenv("STARLING_TOKEN")}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	guests, err := invite(ctx, client, os.Args[2], os.Args[3])
	cancel()
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(strings.Join(guests, " "))
}

// invite adds a name to a list. Names are never removed, so the union of siblings is a correct merge.
func invite(ctx context.Context, client *Client, list, name string) (guests []string, err error) {
	err = client.Update(ctx, "guests", list, func(siblings [][]byte) ([]byte, error) {
		guests = []string{name}
		for _, sibling := range siblings {
			var names []string
			if err := json.Unmarshal(sibling, &names); err != nil {
				return nil, fmt.Errorf("parsing the list %q: %w", list, err)
			}
			guests = append(guests, names...)
		}
		slices.Sort(guests)
		guests = slices.Compact(guests)
		return json.Marshal(guests)
	})
	return guests, err
}
