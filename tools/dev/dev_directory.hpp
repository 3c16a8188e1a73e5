// SPDX-License-Identifier: Apache-2.0
#pragma once

/// DevDirectory locks and manages the directory in which the `dev` command keeps the data, configuration and logs of
/// its nodes. docs/reference/command-line.md#dev lists the files. Not thread-safe.

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/descriptor.hpp"
#include "base/error.hpp"
#include "journal/disk/directory_lock.hpp"
#include "journal/disk/posix_disk.hpp"
#include "lockstep/address.hpp"

namespace lockstep {

/// ReservedPort reserves a loopback port for a child process, so that the port stays available while the child
/// restarts.
class ReservedPort {
 public:
  /// Returns nullopt if the port has a listener or is reserved. Port 0 picks a free port.
  [[nodiscard]] static std::optional<ReservedPort> take(std::uint16_t port);

  [[nodiscard]] std::uint16_t port() const { return port_; }
  [[nodiscard]] std::string address() const { return "127.0.0.1:" + std::to_string(port_); }

 private:
  std::uint16_t port_ = 0;
  /// Bound to the port, so that the kernel does not assign the port to another socket. It does not listen, so a server
  /// can bind with SO_REUSEADDR.
  Descriptor socket_;
  Descriptor claim_;  ///< Abstract Unix socket named after the port. Acts as a lock against other ReservedPorts.
};

inline constexpr std::uint32_t max_dev_nodes = 9;

class DevDirectory {
 public:
  DevDirectory() = default;
  ~DevDirectory();

  /// Opens or creates the directory. If `nodes` is 0, an existing directory keeps its number of nodes, and a new one
  /// has one node.
  [[nodiscard]] Result<void> open(const std::string& path, std::uint32_t nodes);

  [[nodiscard]] const std::string& path() const { return path_; }
  [[nodiscard]] std::uint32_t nodes() const { return nodes_; }
  /// Returns the admin token that all nodes accept.
  [[nodiscard]] const std::string& token() const { return token_; }
  /// Returns the node's data directory, followed by `suffix`.
  [[nodiscard]] std::string node_path(std::uint32_t node, const char* suffix = "") const;

  /// Creates NAME.token if necessary, and makes later configurations accept that token as this principal.
  [[nodiscard]] Result<void> admit_service(const std::string& name, Principal principal);
  /// Makes later configurations reject anonymous clients, and adds these lines, which configure signed tokens.
  void require_tokens(const std::string& settings) { token_settings_ = settings; }
  /// Writes the node's configuration, which sets `bootstrap` only while the node has no data.
  [[nodiscard]] Result<void> write_config(std::uint32_t node, const std::string& admins) const;
  /// Writes leader.pid, or removes it if `pid` is 0.
  [[nodiscard]] Result<void> write_leader(int pid) const;

 private:
  [[nodiscard]] Result<void> create(std::uint32_t nodes);
  [[nodiscard]] Result<void> load(std::uint32_t nodes);

  std::string path_;
  bool is_open_ = false;
  PosixDisk disk_;
  DirectoryLock lock_;
  std::uint32_t nodes_ = 0;
  std::vector<ReservedPort> peers_;  ///< Empty for a standalone node.
  std::string token_;
  std::string credentials_;  ///< The lines of the credentials file.
  std::string token_settings_;
};

}  // namespace lockstep
