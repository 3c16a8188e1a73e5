// SPDX-License-Identifier: Apache-2.0

/// The application of conditions_test.py. It joins the actors of `regions` and `poison` with one that has the remaining
/// faults. Release 2 fixes all faults of the program, but not those of a host.

#include <fcntl.h>
#include <unistd.h>

#include <lockstep/run.hpp>

#include <chrono>
#include <cstdint>
#include <cstdlib>
#include <filesystem>
#include <stdexcept>
#include <string>
#include <string_view>
#include <thread>
#include <utility>

#include "examples/kv/redis/resp.hpp"
#include "regions.hpp"
#include "tests/programs/poison/faulty.hpp"

namespace patient {

constexpr bool is_fixed = PATIENT_RELEASE != 1;

/// Returns true while the file $PATIENT_HOST-FAULT exists.
bool host_has(std::string_view fault) {
  const char* const prefix = std::getenv("PATIENT_HOST");
  return prefix != nullptr && ::access((prefix + ("-" + std::string(fault))).c_str(), F_OK) == 0;
}

/// Makes each later write fail on the open files whose names start with `prefix`.
void make_read_only(std::string_view prefix) {
  for (const auto& entry : std::filesystem::directory_iterator("/proc/self/fd")) {
    std::error_code closed;
    const std::filesystem::path path = std::filesystem::read_symlink(entry, closed);
    if (!path.filename().string().starts_with(prefix)) continue;

    const int read_only = ::open(path.c_str(), O_RDONLY);
    ::dup3(read_only, std::stoi(entry.path().filename()), O_CLOEXEC);
    ::close(read_only);
  }
}

/// A hosted object that release 1 cannot save while it is spoiled.
struct Sample {
  struct Saved {
    bool is_spoiled = false;
  };
  using Changes = lockstep::Changes<Saved>;

  explicit Sample(const Saved& saved) : state(saved) {}
  void save(Saved& saved) const {
    if (state.is_spoiled && !is_fixed) throw std::runtime_error("the sample is spoiled");
    saved = state;
  }
  void apply(const Saved& change) { state = change; }
  [[nodiscard]] std::uint64_t checksum() const { return state.is_spoiled; }

  Saved state;
};

struct Patient {
  static constexpr auto name = "patient";
  using Accepts = lockstep::Accepts<poison::Strike, poison::Probe>;

  std::int64_t plain = 0;
  lockstep::Vector<std::int64_t> values;
  lockstep::Hosted<Sample> sample;

  void on(const poison::Strike& strike, lockstep::Context& cx) {
    const std::string_view how = strike.how()->string_view();
    if (how == "host") {
      suffer_from_host();
      cx.log("has checked its host");
    }
    if (constexpr std::string_view after_host = "host, "; how.starts_with(after_host)) {
      suffer_from_host();
      poison::misbehave(how.substr(after_host.size()));
    }
    if (how == "fill") values.resize(250'000, 1);
    if (how == "untracked" && !is_fixed) flip_bit();
    if (how == "spoil" || how == "clean") {
      sample.apply(cx, Sample::Saved{how == "spoil"});
      sample.save(cx);
    }
    cx.reply<poison::Sum>(0);
  }

  /// Returns the value in which "flip" changes a bit on one node, as faulty hardware would.
  void on(const poison::Probe& probe, lockstep::Query& query) const {
    if (probe.how()->string_view() == "flip") flip_bit();
    query.reply<poison::Sum>(values[100'000]);
  }

 private:
  /// Bypasses the write barrier.
  void flip_bit() const { const_cast<std::int64_t&>(values[100'000]) ^= 64; }

  void suffer_from_host() {
    if (host_has("differs")) ++plain;
    if (host_has("crashes")) poison::misbehave("wild");
    if (host_has("read-only-journal")) make_read_only("seg-");
    if (host_has("read-only-hash-log")) make_read_only("hashlog");
    if (host_has("read-only-actor-log")) make_read_only("actors.log");
    while (host_has("blocks")) std::this_thread::sleep_for(std::chrono::milliseconds(10));
  }
};

/// Offers the Redis command STRIKE, which has no effect.
constexpr lockstep::resp::Application redis_commands{
    .translate =
        [](lockstep::resp::Command& command) {
          if (command.name() == "STRIKE") command.ask<poison::Strike>(lockstep::ref<Patient>(1), "none");
        },
    .render = [](const lockstep::resp::Reply&, lockstep::resp::Writer& out) { out.integer(0); }};

}  // namespace patient

int main(int argc, char** argv) {
  if (patient::is_fixed) ::setenv("POISON_FIXED", "1", 1);

  lockstep::Program program;
  program.resp = lockstep::resp::serve(patient::redis_commands);
  program.release = PATIENT_RELEASE;
  return lockstep::run<patient::Patient, poison::Faulty, regions::Branch, regions::Link>(argc, argv, program);
}
