// SPDX-License-Identifier: Apache-2.0
// The application of transactions_test.py. A payment can ask for a fault in its payee.
#include <lockstep/actor.hpp>
#include <lockstep/client.hpp>
#include <lockstep/run.hpp>

#include <csignal>
#include <cstdlib>

#include "faults.hpp"
#include "market_generated.h"

namespace market {

struct Player {
  static constexpr auto name = "market.Player";
  using Keys = lockstep::StringKeys<>;
  using Accepts = lockstep::Accepts<Pay, Enter, Look>;
  using Receives = lockstep::Receives<Credit, Leave>;

  std::int64_t cents = 1000;
  std::uint32_t sessions = 0;
  std::uint32_t departures = 0;
  lockstep::Vector<std::int64_t> credits;
  using Indexes = lockstep::Indexes<lockstep::Index<"richest", lockstep::descending<&Player::cents>>>;

  void on(const Pay& m, lockstep::Transaction& tx) {
    if (cents < m.cents()) return tx.refuse<Refused>(tx.self().string_key.view());
    cents -= m.cents();
    const auto payee = lockstep::ref<Player>(m.to()->string_view());
    if (tx.invoke<Credit>(payee, m.cents(), flatbuffers::GetStringView(m.fault()))) tx.reply<Status>({.cents = cents});
  }

  void on(const Credit& m, lockstep::Context& cx) {
    const std::string_view fault = flatbuffers::GetStringView(m.fault());
    const char* const salt = fault == "salt" ? std::getenv("SALT") : nullptr;
    const std::int64_t amount = m.cents() + (salt != nullptr ? std::atoll(salt) : 0);
    credits.push_back(m.cents());
    cents += amount;  // line: credit
    if (fault == "refuse") return cx.refuse<Refused>(cx.self().string_key.view());
    if (fault == "untracked") const_cast<volatile std::int64_t&>(std::as_const(credits)[0]) = -1;  // line: untracked
    if (fault == "null") cents += *static_cast<const volatile char*>(salt);
    if (fault == "crash") std::raise(SIGFPE);
  }

  void on(const Enter&, lockstep::Context& cx) {
    sessions += 1;
    cx.at_session_end<Leave>();
    cx.reply<Status>({.sessions = sessions});
  }
  void on(const Leave&, lockstep::Context&) {
    sessions -= 1;
    departures += 1;
  }

  void on(const Look&, lockstep::GlobalQuery& q) const {
    q.reply<Status>(cents, sessions, departures, *q.by<Player, "richest">().begin());
  }
};

/// Usage: stay PLAYER PORT... Exits with 3 if the session ends.
int stay(int argc, char** argv) {
  using namespace std::chrono_literals;
  const auto port = [&](int i) { return static_cast<std::uint16_t>(std::atoi(argv[i])); };
  lockstep::ClientOptions options{.port = port(2), .session_timeout = 5s};
  for (int i = 3; i < argc; ++i) options.others.push_back({.port = port(i)});
  auto client = lockstep::Client::connect(options);
  if (!client || !client->request<Enter>(lockstep::ref<Player>(argv[1]))) return 1;
  return client->keep_alive(10min) ? 0 : 3;
}

}  // namespace market

int main(int argc, char** argv) {
  const lockstep::ProgramCommand commands[] = {{"stay", "Enter as a player, and keep the session alive", market::stay}};
  return lockstep::run<market::Player, market::Faults, market::Link>(argc, argv, {.commands = commands});
}
