// SPDX-License-Identifier: Apache-2.0
// Makes one call of retries_test.py with a C++ client. Prints "done", or whether the call executed and its error.
#include <poll.h>

#include <chrono>
#include <cstdint>
#include <cstdio>
#include <lockstep/async_client.hpp>
#include <lockstep/client.hpp>
#include <string>
#include <string_view>

#include "bank.hpp"
#include "base/error.hpp"

namespace {

using lockstep::ClientResult;

const auto branch = lockstep::ref<bank::Branch>(15);

ClientResult<void> call_blocking(const lockstep::ClientOptions& options, std::string_view method) {
  auto client = LOCKSTEP_TRY(lockstep::Client::connect(options));
  if (method == "request") LOCKSTEP_TRY(client.request<bank::Deposit>(branch, {.account = 15, .amount = 1}));
  if (method == "query") LOCKSTEP_TRY(client.request<bank::GetTotal>(branch));
  if (method == "stale") LOCKSTEP_TRY(client.query_stale<bank::GetTotal>(branch));
  if (method == "subscribe") LOCKSTEP_TRY(client.subscribe(branch, "postings"));
  if (method == "watch") LOCKSTEP_TRY(client.watch<bank::GetTotal>(branch));
  return {};
}

ClientResult<void> call_async(const lockstep::ClientOptions& options, std::string_view method) {
  auto client = LOCKSTEP_TRY(lockstep::AsyncClient::create(options));
  if (method == "request") LOCKSTEP_TRY(client.send<bank::Deposit>(branch, {.account = 15, .amount = 1}));
  if (method == "query") LOCKSTEP_TRY(client.send<bank::GetTotal>(branch));
  if (method == "stale") LOCKSTEP_TRY(client.query_stale<bank::GetTotal>(branch));
  if (method == "subscribe") LOCKSTEP_TRY(client.subscribe(branch, "postings"));
  if (method == "watch") LOCKSTEP_TRY(client.watch<bank::GetTotal>(branch));

  for (;;) {
    client.process();
    if (const auto done = client.next_completion()) {
      if (!done->result) return std::unexpected(done->result.error());
      return {};
    }
    if (const auto item = client.next_item()) {
      if (item->kind == lockstep::SubscriptionItem::Kind::failed) return std::unexpected(item->error);
      return {};
    }

    pollfd entry{client.descriptor(), POLLIN, 0};
    ::poll(&entry, 1, client.timeout_ms());
  }
}

std::uint16_t port_of(const char* text) {
  return static_cast<std::uint16_t>(std::stoul(text));
}

}  // namespace

int main(int argc, char** argv) {
  if (argc < 7) {
    std::fputs("usage: call_client blocking|async METHOD TIMEOUT_MS SILENCE_MS plain|tls PORT...\n", stderr);
    return 2;
  }

  lockstep::ClientOptions options{.port = port_of(argv[6])};
  for (int i = 7; i != argc; ++i) options.others.push_back({.port = port_of(argv[i])});
  options.request_timeout = std::chrono::milliseconds(std::stoi(argv[3]));
  options.silence_timeout = std::chrono::milliseconds(std::stoi(argv[4]));
  options.connect_timeout = options.silence_timeout;
  options.security.tls = std::string_view(argv[5]) == "tls";

  const bool is_blocking = std::string_view(argv[1]) == "blocking";
  const ClientResult<void> result = is_blocking ? call_blocking(options, argv[2]) : call_async(options, argv[2]);
  if (result) {
    std::puts("done");
    return 0;
  }

  using Kind = lockstep::ClientError::Kind;
  const bool has_no_effect = result.error().kind == Kind::unreachable || result.error().kind == Kind::rejected;
  std::printf("%s %s\n", has_no_effect ? "no" : "unknown", result.error().message.c_str());
}
