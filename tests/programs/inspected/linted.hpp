// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An actor that never runs. `lint` must report exactly the lines marked with a comment "REPORT_SECTION: RULE".

#include <fmt/format.h>
#include <sys/resource.h>
#include <unistd.h>

#include <lockstep/actor.hpp>

#include <cassert>
#include <cmath>
#include <cstdio>
#include <functional>
#include <iostream>
#include <map>
#include <random>
#include <set>
#include <sstream>
#include <thread>
#include <unordered_map>

#include "inspected_generated.h"

namespace vendored {

inline long steps = 0;

template <class Callback>
[[gnu::noinline]] long step(Callback callback) {
  const long before = std::clock();  // accepted: clock
  return before + callback();
}

}  // namespace vendored

namespace inspected {

inline const std::string greeting = "a constant that is built before main()";
inline const std::time_t started = std::time(nullptr);  // findings: clock
inline std::uint64_t counter = 0;
inline thread_local std::uint64_t per_thread[4];
inline std::uint64_t calls = 0;  // lockstep-lint: allow static: only a debugger reads it

struct Source {
  virtual ~Source() = default;
  [[nodiscard]] virtual long read() const = 0;
};
struct ClockSource final : Source {
  [[nodiscard]] long read() const override { return std::clock(); }  // findings: clock
};
struct UnusedSource final : Source {
  [[nodiscard]] long read() const override { return std::clock() + 1; }
};

inline int parent_process() {
  return getppid();  // findings: environment
}
inline constexpr int (*callbacks[])() = {parent_process, [] { return 0; }};

struct Linted {
  static constexpr auto name = "linted";
  using Accepts = lockstep::Accepts<Run, Done>;
  static constexpr lockstep::Exemption exemptions[] = {lockstep::allow_library("vendored", "it only profiles itself")};

  std::uint64_t sum = 0;

  void start(lockstep::Context&) { fold(std::rand()); }  // findings: entropy

  void on(const Run& m, lockstep::Context& cx) {
    ordinary(m.n(), cx);
    imports(static_cast<double>(m.n()));
    statics(m.n());
    indirect(m.n());
    library_defined(m.n(), cx);
    fold(vendored::step([] { return getuid(); }));  // findings: environment
    fold(vendored::steps++);                        // accepted: static
  }
  void on(const Done&, lockstep::Query&) const { ++counter; }

  void fold(auto value) { sum = sum * 31 + static_cast<std::uint64_t>(value); }
  static std::uint64_t roll(lockstep::Context& cx) { return cx.random_below(6); }

  void ordinary(std::uint64_t n, lockstep::Context& cx) {
    static const std::map<std::string, int> table{{"one", 1}};
    assert(n != 7);
    try {
      if (n == 1) throw std::runtime_error(fmt::format("{} {:.2f}", __FILE__, std::sqrt(static_cast<double>(n))));
      fold(table.at(greeting + std::to_string(n)) + std::stoi(greeting));
    } catch (const std::exception& error) {
      cx.log("{}: {}", __PRETTY_FUNCTION__, error.what());
    }
    std::ostringstream text;
    text << n << std::endl;
    const auto counts = std::make_shared<std::unordered_map<std::string, int>>();
    if (counts->emplace(text.str(), 1).second) fold(counts->contains(greeting));
    std::vector<std::uint64_t> draws{cx.random(), cx.random()};
    std::ranges::sort(draws, std::greater());
    fold(draws[0]);
  }

  void imports(double x) {
    fold(std::chrono::steady_clock::now().time_since_epoch().count());  // findings: clock
    fold(std::random_device()());                                       // findings: entropy
    fold(std::thread::hardware_concurrency());                          // findings: environment
    std::this_thread::yield();                                          // findings: threads
    std::cerr << x;                                                     // findings: io
    std::printf("%d", static_cast<int>(x));                             // findings: io
    fold(std::exp(x));                                                  // findings: libm
    fold(std::signbit(x));                                              // findings: float
    fold(std::lround(x));                                               // findings: float
    fold(std::fmax(std::round(x), 0.0));
    fold(getpriority(PRIO_PROCESS, 0));  // findings: import
#ifdef __x86_64__
    fold(__builtin_ia32_rdtsc());                      // findings: instruction
    asm volatile("vfmadd132sd %0, %0, %0" : "+x"(x));  // findings: instruction
#endif
    // lockstep-lint: allow environment: every member has the same value
    fold(std::getenv("REGION") != nullptr);  // accepted: environment
    // lockstep-lint: allow environment:
    fold(std::getenv("NO_REASON") != nullptr);  // findings: environment
  }

  void statics(std::uint64_t n) {
    static std::uint64_t total = 0;
    fold(total += n);           // findings: static
    fold(counter++);            // findings: static
    fold(per_thread[n % 4]++);  // findings: static
    fold(started);
    ++calls;  // accepted: static
  }

  void indirect(std::uint64_t n) {
    ClockSource clock;
    const Source* volatile source = &clock;
    fold(source->read());      // not_followed: indirect-call
    fold(callbacks[n % 2]());  // not_followed: indirect-call
  }

  void library_defined(std::uint64_t n, lockstep::Context& cx) {
    std::vector<int> numbers(n + 1);
    std::unordered_map<std::string, int> counts;
    std::set<int*> addresses;
    for (int& number : numbers) {
      ++counts[std::to_string(number)];
      addresses.insert(&number);  // findings: address-order
    }
    for (const auto& entry : counts) fold(entry.second);          // findings: hash-order
    std::ranges::sort(numbers, {}, [](int a) { return a / 2; });  // findings: unstable-sort
    std::minstd_rand engine(n);
    fold(std::uniform_int_distribution(0, numbers[0])(engine));  // findings: distribution
    fold(sizeof __PRETTY_FUNCTION__);                            // findings: compiler-text
    fold(typeid(Linted).name()[n]);                              // findings: compiler-text
    fold(roll(cx) - roll(cx));                                   // findings: argument-order
  }
};

}  // namespace inspected
