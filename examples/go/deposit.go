// SPDX-License-Identifier: Apache-2.0

// Deposit sends three pipelined deposits to the bank example, and then starts to watch the balance.
//
//	go run . 127.0.0.1:7070
package main

// #cgo pkg-config: lockstep-client
// #include <lockstep/client.h>
// #include <stdlib.h>
import "C"

import (
	"encoding/json"
	"fmt"
	"log"
	"os"
	"unsafe"
)

// A Client may be used by one goroutine at a time.
type Client struct{ handle *C.lockstep_client }

// cStrings copies strings to C memory, and frees them together.
type cStrings []*C.char

func (strings *cStrings) add(text string) *C.char {
	copied := C.CString(text)
	*strings = append(*strings, copied)
	return copied
}

func (strings *cStrings) free() {
	for _, each := range *strings {
		C.free(unsafe.Pointer(each))
	}
}

func (client Client) check(result int64) int64 {
	if result < 0 {
		log.Fatal(C.GoString(C.lockstep_last_error(client.handle)))
	}
	return result
}

func Connect(nodes string) Client {
	var c cStrings
	defer c.free()
	client := Client{C.lockstep_create()}
	client.check(int64(C.lockstep_set_option(client.handle, c.add("nodes"), c.add(nodes))))
	client.check(int64(C.lockstep_start(client.handle)))
	return client
}

func (client Client) Close() { C.lockstep_destroy(client.handle) }

// Send queues a request and returns its number.
func (client Client) Send(actor string, key uint64, message, fields string) int64 {
	var c cStrings
	defer c.free()
	return client.check(int64(C.lockstep_send(client.handle, C.LOCKSTEP_REQUEST, c.add(actor), C.uint64_t(key), nil,
		c.add(message), unsafe.Pointer(c.add(fields)), C.uint32_t(len(fields)))))
}

// Watch subscribes to the results of a query and returns the subscription's number.
func (client Client) Watch(actor string, key uint64, query, fields string) int64 {
	var c cStrings
	defer c.free()
	return client.check(int64(C.lockstep_watch(client.handle, c.add(actor), C.uint64_t(key), nil,
		c.add(query), unsafe.Pointer(c.add(fields)), C.uint32_t(len(fields)))))
}

// Next waits for a reply or for a result of a watch, and decodes it into message.
func (client Client) Next(message any) {
	for {
		client.check(int64(C.lockstep_process(client.handle, -1)))
		event := C.lockstep_next_event(client.handle)
		switch event.kind {
		case C.LOCKSTEP_REPLY, C.LOCKSTEP_ITEM:
			if err := json.Unmarshal([]byte(C.GoString(event.payload)), message); err != nil {
				log.Fatal(err)
			}
			return
		case C.LOCKSTEP_REFUSAL, C.LOCKSTEP_FAILED, C.LOCKSTEP_ENDED:
			log.Fatal(C.GoString(event.error), C.GoString(event.payload))
		}
	}
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: deposit HOST:PORT")
	}
	client := Connect(os.Args[1])
	defer client.Close()
	var balance struct {
		Body struct {
			Amount int64 `json:"amount,string"`
		}
	}

	for i := 0; i < 3; i++ {
		client.Send("bank.Branch", 3, "bank.Deposit", `{"account": 3, "amount": 50}`)
	}
	for i := 0; i < 3; i++ {
		client.Next(&balance)
		fmt.Println("deposited; the balance is", balance.Body.Amount)
	}

	client.Watch("bank.Branch", 3, "bank.GetBalance", `{"account": 3}`)
	client.Next(&balance)
	fmt.Println("watching; the balance is", balance.Body.Amount)
}
