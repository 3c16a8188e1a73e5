// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A SimulatedClient that reads and writes shared registers and records each operation for linearizability checking.
/// Its reads go through the Raft log. RegisterReader tests reads that bypass the log.

#include "tests/simulation/simulated_client.hpp"
#include "tests/simulator/register_history.hpp"

namespace lockstep::testing {

/// An actor that holds one integer. It reuses the bank's messages: a Deposit overwrites the value with its amount.
struct Register {
  static constexpr auto name = "simulated.Register";
  using Accepts = lockstep::Accepts<bank::Deposit, bank::GetBalance, bank::GetTotal>;

  std::int64_t value = 0;

  void on(const bank::Deposit& m, lockstep::Context& cx) {
    value = m.amount();
    cx.reply<bank::Balance>(m.account(), value);
  }
  void on(const bank::GetBalance& m, lockstep::Context& cx) { cx.reply<bank::Balance>(m.account(), value); }
  void on(const bank::GetTotal&, lockstep::Query& q) const { q.reply<bank::Balance>(q.self().key, value); }
};

class RegisterClient final : public SimulatedClient {
 public:
  static constexpr std::uint64_t registers = 3;

  RegisterClient(std::uint64_t number, std::uint64_t seed, const std::function<std::int64_t()>& now_ns)
      : SimulatedClient(number, seed), now_ns_(now_ns) {}

  void report(RegisterHistory& history) const {
    for (const auto& [number, operation] : operations_) history.add(operation);
  }

 private:
  std::span<const std::byte> compose(wire::FrameHeader& header, std::uint64_t number) override {
    RegisterHistory::Operation& operation = operations_[number];
    operation.key = below(registers);
    operation.is_write = below(2) == 0;
    if (operation.is_write) operation.value = static_cast<std::int64_t>(account() << 32U | number);
    operation.begin_ns = now_ns_();
    header.actor_type = name_id(Register::name);
    header.key = operation.key;
    header.message_type = operation.is_write ? message_id<bank::Deposit> : message_id<bank::GetBalance>;
    return operation.is_write ? builder().encode<bank::Deposit>(operation.key, operation.value)
                              : builder().encode<bank::GetBalance>(operation.key);
  }
  void on_first_reply(std::uint64_t number, std::int64_t value) override {
    RegisterHistory::Operation& operation = operations_.at(number);
    operation.end_ns = now_ns_();
    if (!operation.is_write) operation.value = value;
    if (operation.value != value) report_violation("reply to a write contains the wrong value");
  }

  std::function<std::int64_t()> now_ns_;
  std::map<std::uint64_t, RegisterHistory::Operation> operations_;  ///< Keyed by request number.
};

}  // namespace lockstep::testing
