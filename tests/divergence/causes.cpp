// SPDX-License-Identifier: Apache-2.0
// This file is compiled twice. CORPUS_SECOND_BUILD changes the compiler options and the fee.
#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <bit>
#include <chrono>
#include <cmath>
#include <cstdio>
#include <cstdlib>
#include <ctime>
#include <fstream>
#include <memory>
#include <mutex>
#include <random>
#include <set>
#include <stdexcept>
#include <string>
#include <thread>
#include <unordered_map>
#include <unordered_set>
#include <vector>

#include "tests/divergence/corpus.hpp"

namespace corpus {
namespace {

struct Order {
  std::uint64_t id;
  std::uint64_t price;
};

/// Leaves the price uninitialised, in a way that the compiler cannot see.
void set_id(Order& order, std::uint64_t id) {
  order.id = id;
  asm volatile("" : : "r"(&order) : "memory");
}

[[gnu::noinline]] std::uint64_t minus(std::uint64_t a, std::uint64_t b) {
  return a - b;
}

double random_real(Context& cx) {
  return static_cast<double>(cx.random_below(1'000'000)) / 99991.0;
}

}  // namespace

void Actor::on(const Control&, Context& cx) {
  fold(cx.random());
  cx.reply<Sum>(sum);
}

/// Makes system calls that cannot affect the result.
void Actor::on(const Harmless&, Context& cx) {
  const std::vector<char> large(300'000, 1);
  try {
    throw std::runtime_error(std::string(100, 'x'));
  } catch (const std::exception& error) {
    cx.log("caught {}", error.what()[0]);
  }
  if (sum == 0) std::fprintf(stderr, "debugging output %f\n", 1.5);
  fold(large[cx.random_below(large.size())]);
}

void Actor::on(const HashOrder&, Context& cx) {
  std::unordered_map<std::string, int> map;
  for (int i = 0; i < 20; ++i) map[std::to_string(cx.random())] = i;
  for (const auto& entry : map) fold(entry.second);
}

/// clear() keeps the buckets, so the order depends on how large the set has been in this process.
void Actor::on(const HashHistory&, Context& cx) {
  static std::unordered_set<std::uint64_t> scratch;
  scratch.clear();
  for (int i = sum == 0 ? 1000 : 20; i > 0; --i) scratch.insert(cx.random());
  for (const std::uint64_t value : scratch) fold(value);
}

void Actor::on(const AddressOrder&, Context&) {
  std::set<std::unique_ptr<int>> set;
  for (int i = 0; i < 2; ++i) set.insert(std::make_unique<int>(i));
  for (const auto& pointer : set) fold(*pointer);
}

void Actor::on(const AddressValue&, Context&) {
  fold(std::hash<const char*>()(name));
}

void Actor::on(const Clock&, Context&) {
  fold(std::chrono::system_clock::now().time_since_epoch().count());
}

void Actor::on(const ClockDays&, Context&) {
  fold(std::time(nullptr) / 86400);
}

void Actor::on(const CycleCounter&, Context&) {
#ifdef __x86_64__
  fold(__builtin_ia32_rdtsc());
#endif
}

void Actor::on(const Entropy&, Context&) {
  fold(std::random_device()());
}

void Actor::on(const UninitialisedStack&, Context& cx) {
  Order orders[64];
  set_id(orders[0], cx.seq());
  fold(orders[0].price);
}

void Actor::on(const UninitialisedHeap&, Context& cx) {
  const std::unique_ptr<Order> order(new Order);
  set_id(*order, cx.seq());
  fold(order->price);
}

void Actor::on(const Fma&, Context& cx) {
  const double a = random_real(cx);
  const double b = random_real(cx);
  const double c = random_real(cx);
  fold(std::bit_cast<std::uint64_t>(a * b - c));
}

void Actor::on(const Libm&, Context& cx) {
  for (int i = 0; i < 2000; ++i) {
    const double x = random_real(cx);
    fold(std::bit_cast<std::uint64_t>(std::sin(x) * std::exp(x) + std::sinh(x)));
  }
}

void Actor::on(const ArgumentOrder&, Context& cx) {
  fold(minus(cx.random(), cx.random()));
}

void Actor::on(const SortTies&, Context& cx) {
  std::vector<Order> orders;
  for (std::uint64_t id = 0; id < 50; ++id) orders.push_back({id, cx.random_below(3)});
  std::sort(orders.begin(), orders.end(), [](Order a, Order b) { return a.price < b.price; });
  fold(orders[0].id);
}

void Actor::on(const Static&, Context& cx) {
  static std::uint64_t last;
  fold(last);
  last = cx.random();
}

void Actor::on(const Threads&, Context&) {
  std::once_flag once;
  int winner = 0;
  const auto race = [&](int number) { std::call_once(once, [&] { winner = number; }); };
  std::thread other(race, 1);
  race(2);
  other.join();
  fold(winner);
}

void Actor::on(const ThreadLocal&, Context&) {
  thread_local std::uint64_t next_id;
  fold(++next_id);
}

void Actor::on(const TimeZone&, Context&) {
  const std::time_t epoch = 0;
  std::tm parts{};
  fold(localtime_r(&epoch, &parts)->tm_hour);
}

void Actor::on(const Variable&, Context&) {
  fold(std::getenv("PATH") != nullptr);
}

/// Crashes if new heap blocks hold garbage.
void Actor::on(const CrashOnGarbage&, Context& cx) {
  const std::unique_ptr<Order> order(new Order);
  set_id(*order, cx.seq());
  if (order->price == 0xA5A5'A5A5'A5A5'A5A5) fold(*std::bit_cast<const char*>(order->price));
}

void Actor::on(const File&, Context&) {
  fold(std::ifstream("/proc/version").get());
}

/// Context::send() has no result, so a handler can observe only a queue of its own.
void Actor::on(const Backpressure&, Context&) {
  static const int queue = open("/dev/full", O_WRONLY | O_NONBLOCK | O_CLOEXEC);
  fold(write(queue, &sum, sizeof sum) < 0);
}

void Actor::on(const CoreCount&, Context&) {
  fold(std::thread::hardware_concurrency());
}

void Actor::on(const ErrorText&, Context&) {
  for (const char letter : std::string_view(__PRETTY_FUNCTION__)) fold(letter);
}

/// Computes a different fee in the second build, like a program whose code changed between two versions.
void Actor::on(const Fee&, Context& cx) {
  sum += CORPUS_SECOND_BUILD && sum == 20 ? 7 : 10;
  cx.reply<Sum>(sum);
}

/// With optimisation, g++ removes the call of strlen(), and with it the trap.
void Actor::on(const UnusedNull&, Context&) {
  const char* volatile absent = nullptr;
  [[maybe_unused]] const std::string_view text = absent;
  ++sum;
}

}  // namespace corpus
