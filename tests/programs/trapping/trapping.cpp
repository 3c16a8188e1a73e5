// SPDX-License-Identifier: Apache-2.0

/// Handlers that fail in each way. The comment "line: NAME" marks the line that the tools must name for the fault NAME.
/// `trapping kit WHERE HOW` runs one fault in a TestKit.

#include <fmt/format.h>
#include <ucontext.h>

#include <array>
#include <cassert>
#include <cstdint>
#include <cstring>
#include <exception>
#include <lockstep/actor.hpp>
#include <lockstep/run.hpp>
#include <lockstep/test_kit.hpp>
#include <span>
#include <stdexcept>
#include <string_view>
#include <vector>

#include "trapping_generated.h"

extern "C" void throw_in_library();

namespace trapping {

// The optimiser must not know these values.
const volatile int zero = 0;
const volatile double huge = 1e300;
const volatile std::uintptr_t wild_address = std::uintptr_t{1} << 40U;
int (*const volatile no_function)() = nullptr;
const flatbuffers::String* const volatile absent = nullptr;

void throw_and_catch() {
  try {
    throw std::runtime_error("caught");
  } catch (const std::runtime_error&) {
    return;
  }
}

// clang-format off
[[gnu::noinline]] int recurse(int depth) { return depth < zero ? 0 : recurse(depth + 1) ^ recurse(depth + 2); }  // line: overflow
// clang-format on

/// Lies in the frame of main(), and so above the stack of each handler.
std::span<char> fiber_stack;

void fail_on_fiber() {
  ucontext_t fiber{};
  getcontext(&fiber);
  fiber.uc_stack = {.ss_sp = fiber_stack.data(), .ss_flags = 0, .ss_size = fiber_stack.size()};
  makecontext(&fiber, [] { assert(zero != 0); }, 0);  // line: fiber
  setcontext(&fiber);
}

/// Writes past the end of a local array, with a call that glibc can check.
[[gnu::noinline]] int overrun_by_copy(std::string_view text) {
  char copy[4] = {};
  std::memcpy(copy, text.data(), text.size());  // line: overrun_by_copy
  return copy[zero];
}

/// Writes past the end of a local array, so that only the stack protector notices.
[[gnu::noinline]] int overrun_by_index() {
  char bytes[8] = {};
  volatile char* const volatile first = bytes;
  for (int i = 0; i < 16; ++i) first[i] = 1;
  return bytes[zero];
}

int fail_in_plain_code(std::string_view how) {
  const std::vector<int> numbers(2);
  const std::size_t past_end = how.size();
  if (how == "throw") throw std::runtime_error("thrown");                    // line: throw
  if (how == "throw_int") throw 7;                                           // line: throw_int
  if (how == "std_at") return numbers.at(past_end);                          // line: std_at
  if (how == "null") return static_cast<int>(absent->size());                // line: null
  if (how == "null_call") return no_function() + 1;                          // line: null_call
  if (how == "divide") return static_cast<int>(past_end) / zero;             // line: divide
  if (how == "convert") return static_cast<int>(huge);                       // line: convert
  assert(how != "assert");                                                   // line: assert
  if (how == "wild") return *reinterpret_cast<volatile int*>(wild_address);  // line: wild
  if (how == "overflow") return recurse(0);
  if (how == "overrun_by_copy") return overrun_by_copy(how);
  if (how == "overrun_by_index") return overrun_by_index();
  if (how == "fiber") fail_on_fiber();
  if (how == "library") throw_in_library();

  if (how == "after_catch") {
    throw_and_catch();
    throw std::runtime_error("second");  // line: after_catch
  }
  if (how == "rethrow") {
    try {
      throw std::runtime_error("first");  // line: rethrow
    } catch (...) {
      throw_and_catch();
      throw;
    }
  }
  if (how == "caught") throw_and_catch();
  return 0;
}

struct Machine {
  struct Saved {
    std::int32_t sum = 0;
  };
  using Changes = lockstep::Changes<Run>;
  static constexpr int changes_per_save = 1;

  explicit Machine(const Saved& saved) : sum(saved.sum) {}
  void save(Saved& saved) const {
    if (sum < 0) throw std::runtime_error("cannot be saved");  // line: save
    saved.sum = sum;
  }
  void apply(const Run& run) {
    const std::string_view how = run.how()->string_view();
    sum = how == "save" ? -1 : fail_in_plain_code(how);
  }
  [[nodiscard]] std::int32_t checksum() const { return sum; }

  std::int32_t sum;
};

struct Worker {
  static constexpr auto name = "worker";
  using Accepts = lockstep::Accepts<Fail, Probe>;
  using Receives = lockstep::Receives<Run>;
  using Sends = lockstep::Sends<Run>;

  lockstep::Map<std::uint64_t, std::int64_t> rows;
  lockstep::Hosted<Machine> machine;

  void on(const Fail& m, lockstep::Transaction& tx) {
    const std::string_view where = m.where()->string_view();
    const std::string_view how = m.how()->string_view();
    if (where == "request") fail(how, tx);
    if (where == "send") tx.send<Run>(lockstep::ref<Worker>(2), how);
    if (where == "timer") tx.after<Run>(std::chrono::milliseconds(1), how);
    if (where == "invoked") tx.invoke<Run>(lockstep::ref<Worker>(2), how);
    if (where == "hosted") machine.apply<Run>(tx, how);
  }
  void on(const Run& m, lockstep::Transaction& tx) {
    const std::string_view how = m.how()->string_view();
    if (how == "recurse") tx.invoke<Run>(lockstep::ref<Worker>(1), how);  // line: recurse
    fail(how, tx);
  }
  void on(const Probe& m, lockstep::Query&) const {
    [[maybe_unused]] const volatile int result = fail_in_plain_code(m.how()->string_view());
  }

  void fail(std::string_view how, lockstep::Context& cx) {
    rows[1] = fail_in_plain_code(how);
    if (how == "refuse") return cx.refuse<Nope>();  // line: refuse

    rows.at(how == "first_at" ? 2 : 1) -= 1;   // line: first_at
    rows.at(how == "second_at" ? 2 : 1) += 1;  // line: second_at

    if (how != "swallowed") return;
    try {
      rows.at(2) += 1;  // line: swallowed
    } catch (const lockstep::TrapError&) {
      throw std::runtime_error("later");
    }
  }
};

/// Prints the source of the first trap, and the message of a failed expectation.
int run_kit(std::string_view where, std::string_view how) {
  lockstep::TestKit<Worker> kit;
  kit.on_failure([](const std::string& text) { fmt::print("{}\n", text); });
  if (where == "query") {
    kit.send<Fail>(lockstep::ref<Worker>(1), "request", "none");
    kit.query<Probe>(lockstep::ref<Worker>(1), how);
  } else {
    kit.send<Fail>(lockstep::ref<Worker>(1), where, how);
  }
  kit.advance(std::chrono::milliseconds(1));

  if (!kit.traps().empty()) fmt::print("source {}\n", kit.traps().front().source);
  kit.expect_no_traps();
  return 0;
}

}  // namespace trapping

int main(int argc, char** argv) {
  std::array<char, 256U << 10U> fiber_stack{};
  trapping::fiber_stack = fiber_stack;

  if (argc == 4 && std::string_view(argv[1]) == "kit") return trapping::run_kit(argv[2], argv[3]);
  return lockstep::run<trapping::Worker>(argc, argv);
}
