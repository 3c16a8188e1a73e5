// SPDX-License-Identifier: Apache-2.0
/// ActorRuntime on the C++ Actor Framework 0.17 and its work-stealing scheduler. One event-based actor holds the
/// accounts and another receives the replies.

#include <caf/all.hpp>
#include <cstdint>
#include <memory>
#include <vector>

#include "base/cpu.hpp"
#include "bench/actors/actor_runtime.hpp"

namespace lockstep::bench {
namespace {

using Apply = caf::atom_constant<caf::atom("apply")>;
using Reply = caf::atom_constant<caf::atom("reply")>;

caf::behavior teller(caf::event_based_actor*, Accounts* accounts) {
  return {[accounts](Apply, std::uint64_t number, std::uint64_t from, std::uint64_t to, std::int64_t amount) {
    return caf::make_message(Reply::value, number, accounts->apply({number, from, to, amount}));
  }};
}

caf::behavior receiver(caf::event_based_actor*, Replies* replies) {
  return {[replies](Reply, std::uint64_t number, bool accepted) { replies->take(number, accepted); }};
}

caf::actor_system_config& with_threads(caf::actor_system_config& config, unsigned threads) {
  config.set("scheduler.max-threads", static_cast<std::size_t>(threads));
  return config;
}

class CafRuntime final : public ActorRuntime {
 public:
  CafRuntime(Replies& replies, unsigned threads)
      : system_(with_threads(config_, threads)),
        teller_(system_.spawn(teller, &accounts_)),
        receiver_(system_.spawn(receiver, &replies)) {}
  ~CafRuntime() override {
    caf::anon_send_exit(teller_, caf::exit_reason::user_shutdown);
    caf::anon_send_exit(receiver_, caf::exit_reason::user_shutdown);
  }

  /// Sends on behalf of the receiver actor, so that CAF delivers the reply there.
  bool send(const Transaction& transaction) override {
    caf::send_as(receiver_, teller_, Apply::value, transaction.number, transaction.from, transaction.to,
                 transaction.amount);
    return true;
  }
  void poll_once() override { cpu_relax(); }
  std::vector<std::int64_t> balances() override { return accounts_.balances(); }

 private:
  Accounts accounts_;
  caf::actor_system_config config_;
  caf::actor_system system_;  // The destructor waits for the actors to exit.
  caf::actor teller_;
  caf::actor receiver_;
};

}  // namespace

std::unique_ptr<ActorRuntime> make_caf(Replies& replies, unsigned threads) {
  return std::make_unique<CafRuntime>(replies, threads);
}

}  // namespace lockstep::bench
