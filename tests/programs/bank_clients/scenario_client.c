/* SPDX-License-Identifier: Apache-2.0 */
/* The C client of client_scenario_test.py, which describes the rules. */
#include <inttypes.h>
#include <lockstep/client.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { max_clients = 16, depth = 8 };

static lockstep_client* client;
static const char* token_file;
static char deposit[64];
static int64_t clients, postings, events[max_clients], sent, replies, total = -1;
static int is_stopping;

static void require(int condition, const char* failure) {
  if (condition) return;
  fprintf(stderr, "scenario_client: %s\n", failure);
  fflush(stdout);
  _Exit(1);
}

static int64_t checked(int64_t result) {
  require(result >= 0, lockstep_last_error(client));
  return result;
}

static void load_token(void) {
  char token[16384];
  FILE* const file = fopen(token_file, "r");
  require(file != NULL && fgets(token, sizeof token, file) != NULL, "cannot read the token");
  fclose(file);
  checked(lockstep_set_option(client, "token", token));
}

/* Returns a 64-bit field, which JSON has as a string. */
static int64_t field(const lockstep_event* event, const char* name) {
  char prefix[32];
  snprintf(prefix, sizeof prefix, "\"%s\":\"", name);
  const char* const found = strstr(event->payload, prefix);
  require(found != NULL, event->payload);
  return strtoll(found + strlen(prefix), NULL, 10);
}

static int64_t lowest(void) {
  int64_t least = events[0];
  for (int64_t i = 1; i < clients; ++i) least = events[i] < least ? events[i] : least;
  return least;
}

static void send_deposits(void) {
  for (; !is_stopping && sent < lowest() + depth; ++sent)
    checked(lockstep_send(client, LOCKSTEP_REQUEST, "bank.Branch", 0, NULL, "bank.Deposit", deposit,
                          (uint32_t)strlen(deposit)));
}

static void on_posting(const lockstep_event* event) {
  const int64_t account = field(event, "account");
  printf("event %s %" PRId64 " %" PRId64 "\n", event->position, account, field(event, "balance"));
  require(account <= 16 * clients, "an event has an unknown account");
  if (account == 0)
    is_stopping = 1;
  else
    ++events[account / 16 - 1];
  send_deposits();
}

static void on_event(const lockstep_event* event) {
  if (event->kind == LOCKSTEP_TOKEN_EXPIRED) {
    load_token();
  } else if (event->kind == LOCKSTEP_REPLY) {
    printf("reply %" PRId64 "\n", field(event, "amount"));
    if (++replies == 1) printf("session %" PRIu64 "\n", lockstep_session(client));
  } else if (event->kind == LOCKSTEP_ITEM && event->id == postings) {
    on_posting(event);
  } else if (event->kind == LOCKSTEP_ITEM) {
    total = field(event, "amount");
    printf("total %" PRId64 "\n", total);
  } else {
    require(event->kind == LOCKSTEP_STARTED, *event->error != '\0' ? event->error : "unexpected event");
  }
}

int main(int argc, char** argv) {
  require(argc == 6, "usage: scenario_client ADDRESS ACCOUNT CLIENTS AUTHORITY TOKEN_FILE");
  snprintf(deposit, sizeof deposit, "{\"account\": %s, \"amount\": 1}", argv[2]);
  clients = strtoll(argv[3], NULL, 10);
  require(clients >= 1 && clients <= max_clients, "too many clients");
  token_file = argv[5];
  client = lockstep_create();
  checked(lockstep_set_option(client, "nodes", argv[1]));
  checked(lockstep_set_option(client, "authority", argv[4]));
  checked(lockstep_set_option(client, "request_timeout_ms", "120000"));
  load_token();
  checked(lockstep_start(client));
  postings = checked(lockstep_subscribe(client, "bank.Branch", 0, NULL, "postings", "oldest"));
  checked(lockstep_watch(client, "bank.Branch", 0, NULL, "bank.GetTotal", NULL, 0));
  send_deposits();
  while (!is_stopping || lowest() < sent || replies < sent || total != clients * sent + 1) {
    struct pollfd entry = {lockstep_descriptor(client), POLLIN, 0};
    poll(&entry, 1, lockstep_timeout_ms(client));
    checked(lockstep_process(client, 0));
    for (const lockstep_event* event; (event = lockstep_next_event(client)) != NULL;) on_event(event);
    fflush(stdout);
  }
  printf("session %" PRIu64 "\n", lockstep_session(client));
  lockstep_destroy(client);
  return 0;
}
