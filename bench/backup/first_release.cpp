// SPDX-License-Identifier: Apache-2.0
// The program whose state bench_backup.py grows and backs up.
#include <fmt/format.h>
#include <poll.h>
#include <unistd.h>

#include <chrono>
#include <lockstep/client.hpp>
#include <lockstep/run.hpp>
#include <string>

#include "ledger.hpp"

namespace {

using namespace std::chrono_literals;
using Branch = ledger::Branch<2>;

/// Builds a load request that adds about 64 KiB of accounts to one branch.
void fill(std::uint64_t index, lockstep::LoadCommand& command) {
  command.ask<ledger::Fill>(lockstep::ref<Branch>(index % ledger::branches), 3032U);
}

int probe_failed(const std::string& reason) {
  fmt::print(stderr, "probe: {}\n", reason);
  return 1;
}

/// Deposits one cent at a time until stdin is closed, checks each balance, and prints each latency in milliseconds.
int probe(int argc, char** argv) {
  lockstep::ClientOptions options{.request_timeout = 1h};
  for (int i = 1; i < argc; ++i) options.others.push_back({.port = static_cast<std::uint16_t>(std::stoul(argv[i]))});
  if (options.others.empty()) return probe_failed("specify the client ports of the members");
  options.port = options.others.back().port;
  options.others.pop_back();
  auto client = lockstep::Client::connect(options);
  if (!client) return probe_failed(client.error().message);
  pollfd input{.fd = STDIN_FILENO, .events = POLLIN, .revents = 0};
  for (std::int64_t balance = 1; ::poll(&input, 1, 1) == 0; ++balance) {
    const auto sent = std::chrono::steady_clock::now();
    const auto reply = client->request<ledger::Deposit>(lockstep::ref<Branch>(0), 0U, 1);
    if (!reply) return probe_failed(reply.error().message);
    if (reply->as<ledger::Balance>()->amount() != balance) return probe_failed("a deposit was lost or repeated");
    fmt::print("{}\n", (std::chrono::steady_clock::now() - sent) / 1ms);
    std::fflush(stdout);
  }
  return 0;
}

}  // namespace

int main(int argc, char** argv) {
  static constexpr lockstep::ProgramCommand commands[] = {{"probe", "Measure write latency on the given ports", probe}};
  return lockstep::run<Branch>(argc, argv, {.load = fill, .commands = commands});
}
