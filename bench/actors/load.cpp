// SPDX-License-Identifier: Apache-2.0
#include "bench/actors/load.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <thread>
#include <vector>

#include "bench/support/cpu.hpp"

namespace lockstep::bench {
namespace {

constexpr std::uint64_t warm_up_transactions = 4'000;
constexpr std::uint64_t warm_up_window = 64;
/// Maximum transactions sent between two polls. Sending several at once lets the runtime batch them.
constexpr int sends_per_poll = 64;
constexpr double reply_timeout_s = 20;
constexpr std::chrono::milliseconds cooldown{60};

[[noreturn]] void fatal(const std::string& runtime, const std::string& what) {
  fmt::print(stderr, "bench_actors: {}: {}\n", runtime, what);
  std::exit(1);
}

/// Send times by transaction number. The sender writes an entry and the reply handler reads it. The runtime's message
/// passing orders the two accesses.
class SendTimes {
 public:
  std::uint64_t& of(std::uint64_t number) { return ticks_[number % ticks_.size()]; }

 private:
  // Must be large enough that no two in-flight transactions share an entry.
  std::array<std::uint64_t, 1U << 16U> ticks_{};
};

class Load final : public Replies {
 public:
  Load(const Contestant& contestant, const LoadPlan& plan, double ticks_per_ns)
      : contestant_(contestant), plan_(plan), ticks_per_ns_(ticks_per_ns) {}

  void take(std::uint64_t number, bool) override {
    const std::uint64_t now = ticks();
    const std::uint64_t taken = replied_.load(std::memory_order_relaxed);  // Relaxed: calls to take() never overlap.
    if (contestant_.actors == 1 && number != taken) reordered_ = true;
    numbers_ += number;
    if (number >= warm_up_transactions) {
      const std::uint64_t planned = interval_ticks_ > 0 ? planned_at(number) : sent_at_.of(number);
      result_.latency_ns.add(now > planned ? in_ns(now - planned) : 0);
    }
    last_reply_ = now;
    replied_.store(taken + 1, std::memory_order_release);  // Pairs with replied().
  }

  LoadRun run() {
    {
      const std::unique_ptr<ActorRuntime> runtime = contestant_.make(*this);
      send_closed_loop(*runtime, warm_up_transactions, warm_up_window, UINT64_MAX);
      await_replies(*runtime);
      // Pin after the runtime has started its threads, which would otherwise inherit the affinity.
      pin_to_cpu(allowed_cpus().front());
      start_ = ticks();
      if (plan_.rate_per_s > 0) {
        interval_ticks_ = ticks_per_ns_ * 1e9 / plan_.rate_per_s;
        send_open_loop(*runtime);
      } else {
        send_closed_loop(*runtime, UINT64_MAX, plan_.window, start_ + in_ticks(plan_.seconds));
      }
      await_replies(*runtime);
      check(runtime->balances());
    }
    const double seconds = static_cast<double>(in_ns(last_reply_ - start_)) / 1e9;
    result_.replies_per_s = static_cast<double>(sent_ - warm_up_transactions) / seconds;
    return result_;
  }

 private:
  [[nodiscard]] std::uint64_t replied() const { return replied_.load(std::memory_order_acquire); }
  [[nodiscard]] std::uint64_t in_ns(std::uint64_t elapsed_ticks) const {
    return static_cast<std::uint64_t>(static_cast<double>(elapsed_ticks) / ticks_per_ns_);
  }
  [[nodiscard]] std::uint64_t in_ticks(double seconds) const {
    return static_cast<std::uint64_t>(seconds * 1e9 * ticks_per_ns_);
  }
  [[nodiscard]] std::uint64_t planned_at(std::uint64_t number) const {
    return start_ + static_cast<std::uint64_t>(static_cast<double>(number - warm_up_transactions) * interval_ticks_);
  }

  bool send_next(ActorRuntime& runtime) {
    if (!runtime.send(next_)) return false;
    ++sent_;
    next_ = stream_.next();
    return true;
  }

  void send_open_loop(ActorRuntime& runtime) {
    const auto count = static_cast<std::uint64_t>(plan_.rate_per_s * plan_.seconds);
    const std::uint64_t end = warm_up_transactions + count;
    const std::uint64_t deadline = start_ + in_ticks(4 * plan_.seconds);
    while (sent_ < end) {
      const std::uint64_t now = ticks();
      if (now > deadline) break;
      for (int i = 0; i < sends_per_poll && sent_ < end && planned_at(sent_) <= now; ++i) {
        if (!send_next(runtime)) break;
      }
      runtime.poll_once();
    }
    result_.overloaded = sent_ < end || ticks() - start_ > in_ticks(1.25 * plan_.seconds);
  }

  void send_closed_loop(ActorRuntime& runtime, std::uint64_t end, std::uint64_t window, std::uint64_t until) {
    while (sent_ < end && ticks() < until) {
      const std::uint64_t space = window - (sent_ - replied());
      for (std::uint64_t i = 0; i < std::min<std::uint64_t>(space, sends_per_poll) && sent_ < end; ++i) {
        sent_at_.of(sent_) = ticks();
        if (!send_next(runtime)) break;
      }
      runtime.poll_once();
    }
  }

  void await_replies(ActorRuntime& runtime) {
    const std::uint64_t deadline = ticks() + in_ticks(reply_timeout_s);
    while (replied() < sent_) {
      runtime.poll_once();
      if (ticks() > deadline)
        fatal(contestant_.name, fmt::format("only {} of {} transactions got a reply", replied(), sent_));
    }
  }

  void check(const std::vector<std::int64_t>& balances) const {
    if (replied() != sent_ || reordered_ || numbers_ != sent_ * (sent_ - 1) / 2)
      fatal(contestant_.name, "a reply was duplicated, lost or reordered");
    std::vector<Accounts> expected(contestant_.actors);
    TransactionStream stream;
    for (std::uint64_t i = 0; i < sent_; ++i) static_cast<void>(expected[i % contestant_.actors].apply(stream.next()));
    std::vector<std::int64_t> all;
    for (const Accounts& each : expected) all.insert(all.end(), each.balances().begin(), each.balances().end());
    if (all != balances) fatal(contestant_.name, "the final balances differ from a sequential run");
  }

  const Contestant& contestant_;
  LoadPlan plan_;
  double ticks_per_ns_;
  TransactionStream stream_;
  Transaction next_ = stream_.next();
  std::uint64_t sent_ = 0;
  std::uint64_t start_ = 0;
  double interval_ticks_ = 0;
  SendTimes sent_at_;

  // The fields below are written by take() when a reply arrives.
  bool reordered_ = false;
  std::uint64_t numbers_ = 0;
  std::uint64_t last_reply_ = 0;
  LoadRun result_;
  alignas(128) std::atomic<std::uint64_t> replied_{0};
};

}  // namespace

LoadRun run_load(const Contestant& contestant, const LoadPlan& plan, double ticks_per_ns) {
  // Sleep so that other processes can run between samples. Otherwise the kernel's real-time throttling would suspend
  // the benchmark for 50 ms every second, in the middle of a sample.
  std::this_thread::sleep_for(cooldown);
  const auto load = std::make_unique<Load>(contestant, plan, ticks_per_ns);
  LoadRun result;
  // run() pins its thread to a CPU, so use a new thread to leave the caller unpinned.
  std::thread sender([&] { result = load->run(); });
  sender.join();
  return result;
}

}  // namespace lockstep::bench
