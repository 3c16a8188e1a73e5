/* SPDX-License-Identifier: Apache-2.0 */
#ifndef LOCKSTEP_CLIENT_H
#define LOCKSTEP_CLIENT_H

/* The client of liblockstep_client.so, for C99 and for languages that can call C. It finds the leader, executes each
 * request once across reconnects, and resumes subscriptions. See docs/guides/clients.md#c-go-and-java.
 *
 *     lockstep_client* client = lockstep_create();
 *     lockstep_set_option(client, "nodes", "127.0.0.1:7070");
 *     lockstep_start(client);
 *     lockstep_send(client, LOCKSTEP_REQUEST, "bank.Branch", 3, NULL, "bank.Deposit", json, strlen(json));
 *     lockstep_process(client, -1);
 *     const lockstep_event* event = lockstep_next_event(client);
 *     puts(event->kind == LOCKSTEP_FAILED ? event->error : event->payload);
 *     lockstep_destroy(client);
 *
 * A function that returns a signed integer returns -1 on failure, and lockstep_last_error() then has the cause. After
 * the library has run out of memory, the client can only be destroyed. Strings are UTF-8 and end with a zero byte. The
 * library copies its arguments, and never calls back.
 *
 * Any thread may use a client, but only one at a time. After fork(), the child must create its own client. */

#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

/** An opaque client from lockstep_create(). Any thread may use it, but only one at a time. */
typedef struct lockstep_client lockstep_client;

/** How lockstep_send() sends a message. */
enum {
  LOCKSTEP_REQUEST = 1,
  LOCKSTEP_QUERY = 2,      /**< A linearizable query, which the leader serves. */
  LOCKSTEP_STALE_QUERY = 3 /**< A query of the connected member, which may lag. */
};

/** The kinds of event. Ignore any other kind. */
enum {
  /* Each result of lockstep_send() gets exactly one of these three. They may arrive in any order. */
  LOCKSTEP_REPLY = 1,
  LOCKSTEP_REFUSAL = 2, /**< The actor refused with the message in `payload`. Nothing changed. */
  LOCKSTEP_FAILED = 3,  /**< See `executed`. */

  /* These belong to a result of lockstep_subscribe() or lockstep_watch(). */
  LOCKSTEP_STARTED = 4, /**< A member has accepted the subscription. */
  LOCKSTEP_ITEM = 5,    /**< An event of the stream, or the latest result of the watched query. */
  LOCKSTEP_GAP = 6,     /**< The stream dropped unread events. */
  LOCKSTEP_RESET = 7,   /**< The actor stopped, or the position is from another history. */
  LOCKSTEP_ENDED = 8,   /**< The subscription failed. `payload` has the refusal of a watched query, if any. */

  /** The token has expired or was revoked. The client cannot connect until the option "token" has a new value.
   * Requests wait until their timeout, and subscriptions for 10 s. The event occurs again if the next value has
   * expired too. */
  LOCKSTEP_TOKEN_EXPIRED = 9
};

/** Whether a request took effect. */
enum { LOCKSTEP_EXECUTED_NO = 0, LOCKSTEP_EXECUTED_YES = 1, LOCKSTEP_EXECUTED_UNKNOWN = 2 };

/** Only the library creates this struct, and later versions may append fields. No pointer is NULL. */
typedef struct lockstep_event {
  int32_t kind;
  int32_t executed; /**< Of a reply, a refusal or a failure. */
  int64_t id;       /**< The number of the request or the subscription. The two are numbered separately. */
  uint64_t seq;     /**< With the option "seq", the request's sequence number for `replay trace`, or 0 if unknown. */
  /** The message, which is aligned to 16 bytes and followed by a zero byte. JSON has the form
   * {"type":NAME,"body":FIELDS}. A FlatBuffer has not been verified. */
  const char* payload;
  uint32_t payload_bytes;
  uint32_t message_type;   /**< With FlatBuffers, lockstep_name_id() of the message, or 0 if there is none. */
  const char* position;    /**< To resume a stream after this event, subscribe from this position. */
  const char* error;       /**< The text of LOCKSTEP_FAILED or LOCKSTEP_ENDED. */
  uint32_t error_code;     /**< A code of docs/reference/native-protocol.md#errors, or 0. */
  uint32_t retry_after_ms; /**< The time to wait, if the node's rate limit rejected the request. */
} lockstep_event;

/** Creates a client. Returns NULL if there is no memory. */
lockstep_client* lockstep_create(void);

/** Asks the node to end the session, and frees the client. Requests in flight may still execute. Accepts NULL. */
void lockstep_destroy(lockstep_client* client);

/** Returns the cause of the latest failure of a function. The text is valid until the next call for this client. */
const char* lockstep_last_error(const lockstep_client* client);

/** Sets an option, and returns 0. A flag is "true" or "false". After lockstep_start(), only the token can be replaced.
 *
 *     nodes                  Required. HOST:PORT or ipc:PATH of one or more members, separated by commas.
 *     payloads               "json" (the default) or "flatbuffers".
 *     token                  The token of each later connection.
 *     tls                    Flag. The next four options also enable TLS 1.3.
 *     authority              PEM file with the trusted CAs. The default is the system's CAs.
 *     certificate, key       PEM files with the client certificate and its private key.
 *     server_name            The name that a node's certificate must have. The default is the node's host.
 *     allow_plaintext_token  Flag. Allows sending the token to another host without TLS.
 *     discover               Flag, true by default. Also uses the addresses that the members report.
 *     seq                    Flag. Asks for the sequence numbers of requests.
 *     min_release            The oldest release of the application that a node may run.
 *     request_timeout_ms     Time to wait for a reply, or for a subscription to start. The default is 10000.
 *     connect_timeout_ms     Time for one attempt to connect to every member. The default is 2000.
 *     silence_timeout_ms     Time after which the client leaves a member that does not reply. The default is 2000.
 *     session_timeout_ms     If not 0, heartbeats keep the session open, and it ends after this long without one.
 *     watch_interval_ms      The least time between two results of a watch, from 20 to 1000. The default is 100. */
int32_t lockstep_set_option(lockstep_client* client, const char* name, const char* value);

/** Loads the TLS files, and returns 0. The functions below need a started client. It connects in
 * lockstep_process(). */
int32_t lockstep_start(lockstep_client* client);

/** Queues a message, and returns its number. The queue has no limit.
 *
 * `how` is LOCKSTEP_REQUEST, LOCKSTEP_QUERY or LOCKSTEP_STALE_QUERY. `actor` and `message` are full names, such as
 * "bank.Branch" and "bank.Deposit". `string_key` is the actor's string or UUID key. If it is NULL, the actor has the
 * integer `key`. `payload` is a JSON object or a FlatBuffer, as the option "payloads" says. Empty JSON means {}. */
int64_t lockstep_send(lockstep_client* client, int32_t how, const char* actor, uint64_t key, const char* string_key,
                      const char* message, const void* payload, uint32_t payload_bytes);

/** Subscribes to an actor's stream, and returns the subscription's number. `from` is "end", "oldest" or a position.
 * Once it has started, it reconnects without a time limit, and neither repeats nor skips events. */
int64_t lockstep_subscribe(lockstep_client* client, const char* actor, uint64_t key, const char* string_key,
                           const char* stream, const char* from);

/** Subscribes to the results of a query, and returns the subscription's number. The first result arrives at once, and
 * another after each change. The client keeps only the latest unread result. */
int64_t lockstep_watch(lockstep_client* client, const char* actor, uint64_t key, const char* string_key,
                       const char* query, const void* payload, uint32_t payload_bytes);

/** Ends a subscription or a watch, discards its unread events, and returns 0. */
int32_t lockstep_unsubscribe(lockstep_client* client, int64_t subscription);

/** Connects, writes, reads and sends heartbeats, until an event is ready or `timeout_ms` has passed. It never blocks if
 * `timeout_ms` is 0, and has no limit if that is negative. Returns 1 if an event is ready, and otherwise 0. */
int32_t lockstep_process(lockstep_client* client, int32_t timeout_ms);

/** Removes and returns the next event, or NULL if none is ready. The event and its strings are valid until the next
 * call of this function or of lockstep_destroy(). */
const lockstep_event* lockstep_next_event(lockstep_client* client);

/** An event loop waits until lockstep_descriptor() is readable, but for at most lockstep_timeout_ms(). It then calls
 * lockstep_process() with a timeout of 0, and takes all events. The descriptor never changes; do not read or
 * close it. */
int32_t lockstep_descriptor(lockstep_client* client);

/** Returns the limit for the event loop's next wait: -1 if there is none, and 0 if lockstep_process() would fail. */
int32_t lockstep_timeout_ms(lockstep_client* client);

/** Returns the number that handlers see as their session, or 0 if there is none. The first request opens a session. */
uint64_t lockstep_session(lockstep_client* client);

/** Returns the time for which the session cannot expire. Once it is 0, stop using what the session holds. */
uint32_t lockstep_session_confirmed_ms(lockstep_client* client);

/** Returns the ID of a message's name, to compare with lockstep_event.message_type. */
uint32_t lockstep_name_id(const char* name);

#ifdef __cplusplus
}
#endif

#endif
