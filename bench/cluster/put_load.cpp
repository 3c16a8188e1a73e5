// SPDX-License-Identifier: Apache-2.0
// Writes key-value pairs to the kv example on loopback, and prints the load generator's JSON report.

#include <fmt/format.h>

#include <CLI/CLI.hpp>
#include <cstdlib>
#include <memory>
#include <string>

#include "bench/support/fatal.hpp"
#include "kv.hpp"
#include "lockstep/load_command.hpp"
#include "tools/load/load.hpp"

namespace lockstep::bench {
namespace {

class KvWorkload final : public Workload {
 public:
  LoadRequest make(std::uint64_t index) override {
    const std::string key = fmt::format("key:{:012}", index * 0x9E3779B97F4A7C15U % 100'000);
    LoadCommand command(builder_);
    command.ask<kv::Set>(ref<kv::Database>(0), key, value_, std::int64_t{0}, false, kv::Condition::Always, false,
                         false);
    return {wire::FrameKind::request, command.to(), command.message_type(), command.payload()};
  }

 private:
  std::string value_ = std::string(112, 'v');  ///< With the key, 128 bytes.
  MessageBuilder builder_{4096};
};

LoadOptions parse(int argc, char** argv) {
  LoadOptions load;
  CLI::App app("Writes key-value pairs to a node on loopback, and prints throughput and latency as JSON.");
  app.add_option("--port", load.port, "Server port")->required();
  app.add_option("--rate", load.rate, "Requests per second, or 0 for a closed loop");
  app.add_option("--connections", load.connections, "Number of connections")->check(CLI::Range(1, 10'000));
  app.add_option("--depth", load.depth, "Maximum in-flight requests per connection")->check(CLI::Range(1, 4096));
  app.add_option("--requests", load.requests, "Total number of requests")->check(CLI::PositiveNumber);
  try {
    app.parse(argc, argv);
  } catch (const CLI::ParseError& error) {
    std::exit(app.exit(error) == 0 ? 0 : 2);
  }
  return load;
}

void run(const LoadOptions& load) {
  const LoadResult result = or_exit(run_load(load, [](std::uint32_t) { return std::make_unique<KvWorkload>(); }));
  if (!result.complete() || result.replied != result.sent)
    fatal(fmt::format("load failed after {} successful requests: {} {}", result.replied, result.ended_by,
                      result.first_error));
  fmt::print("{}\n", load_json(load, result));
}

}  // namespace
}  // namespace lockstep::bench

int main(int argc, char** argv) {
  lockstep::bench::run(lockstep::bench::parse(argc, argv));
}
