// SPDX-License-Identifier: Apache-2.0
#include "server/upgrade/process_handover.hpp"

#include <sys/prctl.h>

#include <cerrno>
#include <cstdlib>
#include <nlohmann/json.hpp>

#include "server/upgrade/memory_files.hpp"

namespace lockstep {
namespace {

void for_each_address(auto& config, const auto& visit) {
  for (const ClientPort& port : client_ports) visit(port.name, config.*port.address);
  visit("admin", config.admin);
  visit("monitoring", config.monitoring);
}

int keep_across_exec(int descriptor) {
  ::fcntl(descriptor, F_SETFD, 0);
  return descriptor;
}

Descriptor inherit_descriptor(int descriptor) {
  ::fcntl(descriptor, F_SETFD, FD_CLOEXEC);
  return Descriptor(descriptor);
}

nlohmann::json publish_sockets(const ClientSockets& sockets) {
  nlohmann::json page{{"listeners", nlohmann::json::array()}, {"connections", nlohmann::json::array()}};
  for (const Descriptor& listener : sockets.listeners) page["listeners"].push_back(keep_across_exec(listener.get()));
  for (const KeptConnection& each : sockets.connections)
    page["connections"].push_back({{"socket", keep_across_exec(each.socket.get())},
                                   {"input", each.input},
                                   {"protocol", each.protocol},
                                   {"state", each.state},
                                   {"credential", each.identity.credential},
                                   {"principal", each.identity.principal},
                                   {"token_expiry_ns", each.identity.token_expiry_ns}});
  return page;
}

ClientSockets receive_sockets(const nlohmann::json& page) {
  ClientSockets sockets;
  for (const auto& each : page.at("listeners")) sockets.listeners.push_back(inherit_descriptor(each.get<int>()));
  for (const auto& each : page.at("connections")) {
    const SavedIdentity identity{each.value("credential", ""), each.value("principal", anonymous),
                                 each.value("token_expiry_ns", std::int64_t{0})};
    sockets.connections.push_back({inherit_descriptor(each.value("socket", -1)), each.value("input", ""),
                                   each.value("protocol", ""), each.value("state", ""), identity});
  }
  return sockets;
}

}  // namespace

Result<Descriptor> ProcessHandover::write(const NodeConfig& config) const {
  nlohmann::json page{{"frozen_at_ns", frozen_at_ns}, {"crashes", crashes}, {"clients", nlohmann::json::array()}};
  for_each_address(config, [&](const char* key, const std::string& address) { page[key] = address; });
  page["host_memory_faults"] = config.memory_faults.host_faults;
  if (state) page["state"] = keep_across_exec(state->descriptor());
  for (const ClientSockets& sockets : clients) page["clients"].push_back(publish_sockets(sockets));
  const std::vector<std::uint8_t> bytes = nlohmann::json::to_cbor(page);
  Descriptor file = LOCKSTEP_TRY(create_memory_file("handover"));
  LOCKSTEP_TRY(write_memory_file(file.get(), std::as_bytes(std::span(bytes))));
  return file;
}

Result<void> ProcessHandover::publish(const NodeConfig& config) const {
  Descriptor file = LOCKSTEP_TRY(write(config));
  ::setenv(handover_variable, std::to_string(keep_across_exec(file.release())).c_str(), 1);
  return {};
}

Result<ProcessHandover> ProcessHandover::receive(NodeConfig& config) {
  const char* const number = std::getenv(handover_variable);
  if (number == nullptr) return ProcessHandover{};
  const Descriptor file(std::atoi(number));
  ::unsetenv(handover_variable);
  ::prctl(PR_SET_NAME, program_invocation_short_name);  // exec() has named the process after a link in /proc.
  const auto page = nlohmann::json::from_cbor(read_memory_file(file.get(), INT32_MAX), true, false);
  if (!page.is_object()) return fail(ErrorCode::usage, "the variable LOCKSTEP_HANDOVER is for internal use; unset it");
  for_each_address(config, [&](const char* key, std::string& address) { address = page.value(key, address); });
  config.memory_faults.host_faults = page.value("host_memory_faults", 0U);
  ProcessHandover handover{.frozen_at_ns = page.value("frozen_at_ns", std::int64_t{0}),
                           .crashes = page.value("crashes", 0U),
                           .is_received = true};
  if (page.contains("state")) handover.state = MemorySnapshot::adopt(inherit_descriptor(page.value("state", -1)));
  for (const auto& sockets : page.at("clients")) handover.clients.push_back(receive_sockets(sockets));
  return handover;
}

}  // namespace lockstep
