// Places orders, and bills each of them exactly once, over HTTP. See docs/any-backend.md.
//
//	go run orders.go place USER ID...
//	go run orders.go work
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"
)

type object = map[string]any

type order struct {
	ID   int64  `json:"id"`
	User string `json:"user"`
}

type job struct{ Delivery, Payload string }

// refusal is a response that a retry would not change.
type refusal struct {
	status int
	body   string
}

func (r refusal) Error() string { return fmt.Sprintf("status %d: %s", r.status, r.body) }

var (
	nodes   = strings.Split(os.Getenv("NODES"), ",")
	current = 0
	// Longer than a long poll and an election together. Without a timeout, a frozen node would block us forever.
	client = http.Client{Timeout: 20 * time.Second}
)

func main() {
	var err error
	switch {
	case nodes[0] != "" && len(os.Args) > 3 && os.Args[1] == "place":
		err = place(os.Args[2], os.Args[3:])
	case nodes[0] != "" && len(os.Args) == 2 && os.Args[1] == "work":
		err = work()
	default:
		err = errors.New("usage: set NODES=URL,URL,... and run with: place USER ID... | work")
	}
	if err != nil {
		log.Fatal(err)
	}
}

func place(user string, ids []string) error {
	for _, text := range ids {
		id, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			return err
		}
		var stored struct {
			Seq       int64 `json:"last_seq"`
			Duplicate bool
		}
		// The key comes from the order, so a restarted program duplicates nothing either.
		if err := post("/v1/topics/orders", fmt.Sprint("order-", id), order{id, user}, &stored); err != nil {
			return err
		}
		fmt.Printf("order %d has seq %d, duplicate: %t\n", id, stored.Seq, stored.Duplicate)
	}
	return nil
}

func work() error {
	// Only the first fetch has the filter, which creates the group. So a removed group stays removed.
	for query := "filter=orders&ack_timeout_s=30"; ; query = "wait=5" {
		var fetched struct{ Messages []job }
		if err := post("/v1/groups/billing/fetch?max=10&"+query, "", object{}, &fetched); err != nil {
			return err
		}
		for _, one := range fetched.Messages {
			var refused refusal
			if err := bill(one); errors.As(err, &refused) && refused.status == http.StatusConflict {
				log.Print("the delivery is not ours any more")
			} else if err != nil {
				return err
			}
		}
	}
}

func bill(one job) error {
	var placed order
	if json.Unmarshal([]byte(one.Payload), &placed) != nil || placed.ID <= 0 || placed.User == "" {
		return reject(one, "not an order")
	}
	// One commit: the acknowledgement, the invoice and the notification.
	err := settle(object{"ack": []string{one.Delivery}, "messages": []object{
		{"topic": "invoices", "payload": object{"order": placed.ID}},
		{"notify": object{"user": placed.User, "title": fmt.Sprintf("Your invoice for order %d", placed.ID)}},
	}})
	var refused refusal
	if errors.As(err, &refused) && refused.status == http.StatusBadRequest { // such as an invalid user name
		log.Print(err)
		return reject(one, "its invoice or notification is invalid")
	}
	return err
}

// reject makes the order a dead letter, so that it stops no other.
func reject(one job, reason string) error {
	return settle(object{"reject": []string{one.Delivery}, "reason": reason})
}

func settle(body object) error { return post("/v1/groups/billing/settle", "", body, &object{}) }

// post tries one node after another until it knows the outcome. Every request of this program is safe to repeat.
func post(path, key string, body, result any) error {
	encoded, err := json.Marshal(body)
	if err != nil {
		return err
	}
	for {
		request, err := http.NewRequest("POST", nodes[current]+path, bytes.NewReader(encoded))
		if err != nil {
			return err
		}
		request.Header.Set("Content-Type", "application/json")
		if key != "" {
			request.Header.Set("Idempotency-Key", key)
		}
		if token := os.Getenv("TOKEN"); token != "" {
			request.Header.Set("Authorization", "Bearer "+token)
		}
		status, answer, err := send(request)
		if err == nil && status == http.StatusOK {
			return json.Unmarshal(answer, result)
		}
		if err == nil {
			err = refusal{status, string(answer)}
			if status < 500 && status != http.StatusRequestTimeout && status != http.StatusTooManyRequests {
				return err
			}
		}
		log.Printf("%s: %v; retrying", nodes[current], err)
		current = (current + 1) % len(nodes)
		time.Sleep(250 * time.Millisecond)
	}
}

func send(request *http.Request) (int, []byte, error) {
	response, err := client.Do(request)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()
	answer, err := io.ReadAll(response.Body)
	return response.StatusCode, answer, err
}
