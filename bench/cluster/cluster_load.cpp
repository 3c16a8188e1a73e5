// SPDX-License-Identifier: Apache-2.0
// Has a server on loopback store messages of 128 bytes, at a planned rate or as fast as it answers, and prints what
// `bench` of a lockstep program prints as JSON. lockstep is loaded by its own runtime/load, the peers in the same way
// (peer_run.hpp): so a client costs the same kind of work everywhere, one thread on epoll.

#include <fmt/format.h>

#include <CLI/CLI.hpp>
#include <cstdlib>
#include <map>
#include <memory>
#include <string>

#include "base/clock.hpp"
#include "bench/cluster/peer_run.hpp"
#include "bench/support/need.hpp"
#include "bench/support/table.hpp"
#include "kv.hpp"
#include "lockstep/load_command.hpp"
#include "tools/load/load_report.hpp"

namespace lockstep::bench {
namespace {

struct Arguments {
  std::string system;
  LoadOptions load;
  std::string hgrm;
};

class KvWorkload final : public Workload {
 public:
  LoadRequest make(std::uint64_t index) override {
    LoadCommand command(builder_);
    command.ask<kv::Set>(ref<kv::Database>(0), key_of(index), value_of_any(), std::int64_t{0}, false,
                         kv::Condition::Always, false);
    return {wire::FrameKind::request, command.to(), command.message_type(), command.payload()};
  }

 private:
  MessageBuilder builder_{4096};
};

LoadResult load_lockstep(const LoadOptions& options) {
  LoadResult result = need(run_load(options, [](std::uint32_t) { return std::make_unique<KvWorkload>(); }));
  if (!result.complete() || result.rejected + result.trapped != 0)
    give_up(fmt::format("of {} requests {} were answered: {} {}", options.requests, result.replied, result.ended_by,
                        result.first_error));
  return result;
}

LoadResult load_nats(const LoadOptions& options) {
  return run_peer_load(options, make_nats_session);
}

LoadResult load_etcd(const LoadOptions& options) {
  return run_peer_load(options, [](std::uint32_t, std::string& out) { return make_etcd_session(out); });
}

Arguments parse(int argc, char** argv) {
  Arguments arguments;
  LoadOptions& load = arguments.load;
  CLI::App app("Stores messages of 128 bytes in a server on loopback, and prints rate and latencies as JSON.");
  app.add_option("system", arguments.system, "Who serves there")
      ->required()
      ->check(CLI::IsMember({"lockstep", "nats", "etcd"}));
  app.add_option("--port", load.port, "Of the server")->required();
  app.add_option("--rate", load.rate, "Requests a second, planned; 0: as fast as it answers");
  app.add_option("--connections", load.connections, "At once")->check(CLI::Range(1, 10'000));
  app.add_option("--depth", load.depth, "Requests in flight on a connection, at most")->check(CLI::Range(1, 4096));
  app.add_option("--requests", load.requests, "All together")->check(CLI::PositiveNumber);
  app.add_option("--hgrm", arguments.hgrm, "Write the distribution into this file")->type_name("FILE");
  try {
    app.parse(argc, argv);
  } catch (const CLI::ParseError& error) {
    std::exit(app.exit(error) == 0 ? 0 : 2);
  }
  return arguments;
}

void run(const Arguments& arguments) {
  static const std::map<std::string, LoadResult (*)(const LoadOptions&)> loads{
      {"lockstep", load_lockstep}, {"nats", load_nats}, {"etcd", load_etcd}};
  const LoadResult result = loads.at(arguments.system)(arguments.load);
  if (!arguments.hgrm.empty()) need(write_file(arguments.hgrm, result.latency_ns.hgrm(1000)));
  fmt::print("{}\n", load_json(arguments.load, result));
}

}  // namespace
}  // namespace lockstep::bench

int main(int argc, char** argv) {
  lockstep::bench::run(lockstep::bench::parse(argc, argv));
}
