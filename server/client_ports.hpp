// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Applies the [clients] settings, which secure the ports of all client protocols. Thread-safe.

#include <memory>
#include <vector>

#include "base/error.hpp"
#include "base/metrics.hpp"
#include "server/config.hpp"

namespace lockstep {

/// Fails if a client port beyond loopback lacks authentication or TLS, unless a setting allows that.
[[nodiscard]] Result<void> validate_client_ports(const NodeConfig& config);

/// Returns config.client_access if it is set. Otherwise loads the certificate and the credentials file.
[[nodiscard]] Result<std::shared_ptr<ClientAccess>> open_client_access(const NodeConfig& config);

[[nodiscard]] std::vector<Sample> client_access_samples(const ClientAccess& access);

}  // namespace lockstep
