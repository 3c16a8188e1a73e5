// SPDX-License-Identifier: Apache-2.0
#include "ledger.hpp"
#include "examples/kv/redis/resp.hpp"

#include <lockstep/run.hpp>

#include <unistd.h>

#include <csignal>
#include <cstdlib>
#include <ctime>
#include <deque>
#include <fstream>
#include <mutex>
#include <string>
#include <thread>

namespace {

using Branch = ledger::Branch<LEDGER_RELEASE>;

/// Deposits 100 cents in each of 16 accounts in turn. With LEDGER_FILL=N, each request adds N accounts instead.
void load(std::uint64_t index, lockstep::LoadCommand& command) {
  static const char* const fill = std::getenv("LEDGER_FILL");
  const std::uint64_t account = index % ledger::branches;
  const auto branch = lockstep::ref<Branch>(account);
  if (fill == nullptr) return command.ask<ledger::Deposit>(branch, account, 100);
  command.ask<ledger::Fill>(branch, static_cast<std::uint32_t>(std::strtoul(fill, nullptr, 10)));
}

/// Offers the Redis command `DEPOSIT account cents`.
constexpr lockstep::resp::Application redis_commands{
    .translate =
        [](lockstep::resp::Command& command) {
          if (command.name() != "DEPOSIT" || !command.has_arguments(2)) return;
          const auto account = static_cast<std::uint64_t>(command.integer(0).value());
          command.ask<ledger::Deposit>(lockstep::ref<Branch>(account % ledger::branches), account,
                                       command.integer(1).value());
        },
    .render = [](const lockstep::resp::Reply& reply,
                 lockstep::resp::Writer& out) { out.integer(reply.as<ledger::Balance>()->amount()); },
    .combine =
        [](lockstep::resp::Command& exec, const lockstep::Address&, std::span<const lockstep::resp::Queued>) {
          exec.reply().error("ERR a transaction cannot contain DEPOSIT");
        }};

/// Crashes or waits in a step of an online upgrade while the file $LEDGER_FAULTS-crash-STEP or -hang-STEP exists.
void inject_fault() {
  const char* const prefix = std::getenv("LEDGER_FAULTS");
  const char* const task = std::getenv("LOCKSTEP_MIGRATION");
  if (prefix == nullptr) return;
  const std::string step = task == nullptr ? "start" : std::string(task).ends_with(':') ? "migration" : "rehearsal";
  if (std::ifstream(prefix + ("-crash-" + step))) std::abort();
  while (std::fstream(prefix + ("-hang-" + step)) << "reached")
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
}

/// Injects a fault into the migrate() hook of release 3. The first word of the file $LEDGER_HOOK names the fault.
std::int64_t misbehave() {
  std::string fault;
  std::ifstream(std::getenv("LEDGER_HOOK")) >> fault;
  if (fault == "exit") std::exit(0);
  if (fault == "_exit") ::_exit(0);
  if (fault == "crash") std::raise(SIGSEGV);
  if (fault == "slow") std::this_thread::sleep_for(std::chrono::milliseconds(2100));
  while (fault == "hang") std::this_thread::sleep_for(std::chrono::milliseconds(10));
  if (fault == "greedy") {
    static std::deque<std::string> hoard;
    static std::mutex mutex;
    const std::lock_guard lock(mutex);
    while (hoard.size() < 1024) hoard.emplace_back(1 << 20, 'x');
  }
  if (fault == "clock") {
    const std::time_t now = std::time(nullptr);
    std::this_thread::sleep_for(std::chrono::milliseconds(1100));  // The next run must read another second.
    return now;
  }
  return fault == "pid" ? ::getpid() : 0;
}

}  // namespace

int main(int argc, char** argv) {
  lockstep::Program program{.load = load};
  inject_fault();
  if (std::getenv("LEDGER_HOOK") != nullptr) ledger::hook_fault = misbehave;
  program.resp = lockstep::resp::serve(redis_commands);
  program.release = LEDGER_RELEASE;
  return lockstep::run<Branch>(argc, argv, program);
}
