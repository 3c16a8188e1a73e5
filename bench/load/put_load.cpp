// SPDX-License-Identifier: Apache-2.0
// Writes key-value pairs to lockstep, NATS or etcd on loopback, and prints the load generator's JSON report.

#include <fmt/format.h>

#include <CLI/CLI.hpp>
#include <cstdlib>
#include <memory>
#include <string>

#include "bench/load/put_protocols.hpp"
#include "bench/support/fatal.hpp"
#include "bench/support/table.hpp"
#include "kv.hpp"
#include "lockstep/load_command.hpp"
#include "tools/load/load_report.hpp"

namespace lockstep::bench {
namespace {

struct Arguments {
  std::string protocol;
  std::size_t value_bytes = 128 - key_bytes;
  LoadOptions load;
  std::string hgrm;
};

class KvWorkload final : public Workload {
 public:
  explicit KvWorkload(const std::string& value) : value_(value) {}

  LoadRequest make(std::uint64_t index) override {
    LoadCommand command(builder_);
    command.ask<kv::Set>(ref<kv::Database>(0), key_of(index), value_, std::int64_t{0}, false, kv::Condition::Always,
                         false, false);
    return {wire::FrameKind::request, command.to(), command.message_type(), command.payload()};
  }

 private:
  const std::string& value_;
  MessageBuilder builder_{4096};
};

Result<LoadResult> send_load(const Arguments& arguments) {
  const std::string value(arguments.value_bytes, 'v');
  if (arguments.protocol == "lockstep")
    return run_load(arguments.load, [&](std::uint32_t) { return std::make_unique<KvWorkload>(value); });
  const auto protocol = [&](std::uint32_t connection) {
    return arguments.protocol == "nats" ? make_nats(connection, value) : make_etcd_grpc(value);
  };
  return run_load_on(open_connections(arguments.load, protocol), arguments.load);
}

Arguments parse(int argc, char** argv) {
  Arguments arguments;
  LoadOptions& load = arguments.load;
  CLI::App app("Writes key-value pairs to a server on loopback, and prints throughput and latency as JSON.");
  app.add_option("protocol", arguments.protocol, "Server protocol")
      ->required()
      ->check(CLI::IsMember({"lockstep", "nats", "etcd"}));
  app.add_option("--port", load.port, "Server port")->required();
  app.add_option("--rate", load.rate, "Requests per second, or 0 for a closed loop");
  app.add_option("--connections", load.connections, "Number of connections")->check(CLI::Range(1, 10'000));
  app.add_option("--depth", load.depth, "Maximum in-flight requests per connection")->check(CLI::Range(1, 4096));
  app.add_option("--requests", load.requests, "Total number of requests")->check(CLI::PositiveNumber);
  app.add_option("--value-bytes", arguments.value_bytes, "Size of each value")->check(CLI::Range(max_value_bytes));
  app.add_option("--hgrm", arguments.hgrm, "Write the latency histogram to this file")->type_name("FILE");
  try {
    app.parse(argc, argv);
  } catch (const CLI::ParseError& error) {
    std::exit(app.exit(error) == 0 ? 0 : 2);
  }
  return arguments;
}

void run(const Arguments& arguments) {
  const LoadResult result = require_success(send_load(arguments));
  if (!arguments.hgrm.empty()) or_exit(write_file(arguments.hgrm, result.latency_ns.hgrm(1000)));
  fmt::print("{}\n", load_json(arguments.load, result));
}

}  // namespace
}  // namespace lockstep::bench

int main(int argc, char** argv) {
  lockstep::bench::run(lockstep::bench::parse(argc, argv));
}
