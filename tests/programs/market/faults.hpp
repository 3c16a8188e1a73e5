// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An actor that makes each input of the hashes depend on the environment variable SALT, for bisect_test.py. The fault
/// "call/NAME", "invoke/NAME" or "after/NAME" runs the fault NAME in a callee, an invoked handler or a timer.

#include <lockstep/actor.hpp>
#include <lockstep/group_link.hpp>

#include <chrono>
#include <cstdint>
#include <cstdlib>
#include <stdexcept>
#include <string>
#include <string_view>

#include "market_generated.h"

namespace market {

inline std::int64_t salted() {
  const char* const text = std::getenv("SALT");
  return 10 + (text == nullptr ? 0 : std::atoll(text));
}

struct Faults {
  static constexpr auto name = "market.Faults";
  using Keys = lockstep::StringKeys<>;
  using Accepts = lockstep::Accepts<Fault, FlipBit, Locate>;
  using Receives = lockstep::Receives<Step, Number>;
  using Sends = lockstep::Sends<Step>;
  using Calls = lockstep::Calls<lockstep::Call<Step, Number>>;

  std::int64_t plain = 0;
  lockstep::TimerId timer = {};
  lockstep::Vector<std::int64_t> values;
  lockstep::Stream<4096, Number> events;

  [[nodiscard]] std::int64_t get_plain() const { return plain; }
  [[nodiscard]] std::int64_t get_salted() const { return plain + salted(); }
  [[nodiscard]] std::int64_t get_value() const { return values[1000]; }

  void on(const Fault& m, lockstep::Transaction& tx) {
    const std::string_view path = m.name()->string_view();
    const std::string_view fault = path.substr(path.find('/') + 1);
    const auto bob = lockstep::ref<Faults>("bob");
    if (path == "prepare") {
      timer = tx.after<Number>(std::chrono::hours(1), 1);
      tx.invoke<Step>(bob, "fill", 0);
    } else if (path.starts_with("call/")) {
      tx.call<Step>(bob, fault, 0);
    } else if (path.starts_with("after/")) {
      tx.after<Step>(std::chrono::hours(0), fault, 0);
    } else if (path.starts_with("invoke/")) {
      // The faulty handler is not its actor's first, its output is not the first, and its invoker differs too.
      tx.reply<Number>(1);
      tx.invoke<Step>(bob, "nothing", 0);
      const Number* const answer = tx.invoke<Step, Number>(bob, fault, 0);
      if (answer != nullptr) plain = answer->value() + *tx.read(bob, &Faults::get_plain);
    } else {
      run(fault, m.value(), tx);
    }
  }

  void on(const Step& m, lockstep::Transaction& tx) {
    const std::string_view fault = m.name()->string_view();
    if (fault == "answer") return tx.answer<Number>(salted());
    tx.answer<Number>(0);
    run(fault, m.value(), tx);
  }
  void answered(const Step& m, const Number&, lockstep::Context& cx) {
    const std::string_view fault = m.name()->string_view();
    if (fault == "answered") cx.reply<Number>({.value = salted()});
    if (fault == "last_statement") cx.after<Number>(std::chrono::hours(1), salted());
  }
  void failed(const Step&, lockstep::TrapKind, lockstep::Context&) {}
  void on(const Number&, lockstep::Context&) {}

  /// Changes the memory of one node without the write barrier, as faulty hardware would.
  void on(const FlipBit&, lockstep::Query& query) const {
    query.reply<Number>(const_cast<std::int64_t&>(values[1000]) ^= 64);
  }
  /// Returns the address of that value, so that a test can change it while the node is paused.
  void on(const Locate&, lockstep::Query& query) const {
    query.reply<Number>(reinterpret_cast<std::intptr_t>(&values[1000]));
  }

  void run(std::string_view fault, std::int64_t value, lockstep::Transaction& tx) {
    using namespace std::chrono_literals;
    const auto bob = lockstep::ref<Faults>("bob");
    const auto cid = lockstep::ref<Faults>("cid");
    const bool has_salt = salted() != 10;
    if (fault == "fill") values.resize(2000);
    if (fault == "store") plain = value;
    if (fault == "negate") tx.reply<Number>(-value);
    if (fault == "write") plain = salted();
    if (fault == "refusal") tx.refuse<Number>(salted());
    if (fault == "one_refusal" && has_salt) tx.refuse<Number>(salted());
    if (fault == "exception" && has_salt) throw std::runtime_error("SALT is set");
    if (fault == "misuse") static_cast<void>(tx.random_below(has_salt ? 0 : 1));
    if (fault == "null" && has_salt) plain = *static_cast<const volatile char*>(std::getenv("ABSENT"));
    if (fault == "large_reply") tx.reply<Step>(std::string(100'000, 'x'), salted());
    if (fault == "send") tx.send<Step>(cid, "store", salted());
    if (fault == "call") tx.call<Step>(bob, "store", salted());
    if (fault == "remote_call") tx.call<Step>((has_salt ? cid : bob).in("eu"), "store", 1);
    if (fault == "timer") tx.after<Number>(1h, salted());
    if (fault == "deadline") tx.at<Number>(std::chrono::sys_days(2100y / 1 / 1) + salted() * 1h, 1);
    if (fault == "cancel" && has_salt) tx.cancel(timer);
    if (fault == "cancelled_timer" && has_salt) tx.cancel(tx.after<Number>(1h, 1));
    if (fault == "event") tx.publish<Number>(events, salted());
    if (fault == "stop" && has_salt) tx.stop();
    if (fault == "temporary" && has_salt) lockstep::Vector<std::int64_t>().reserve(8);
    if (fault == "invoke") tx.invoke<Step>(cid, "store", salted());
    if (fault == "one_invoke" && has_salt) tx.invoke<Step>(cid, "nothing", 0);
    if (fault == "read") tx.reply<Number>(*tx.read(bob, &Faults::get_salted));
    if (fault == "read_target") tx.reply<Number>(tx.read(has_salt ? cid : bob, &Faults::get_plain).value_or(1));
    if (fault == "read_values") tx.reply<Number>(*tx.read(bob, &Faults::get_value));
  }
};

using Link = lockstep::GroupLink<9, 1 << 20, lockstep::Call<Step, Number>>;

}  // namespace market
