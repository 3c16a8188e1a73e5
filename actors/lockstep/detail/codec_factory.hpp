// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lets a program in lockstep's own tree serve a further protocol, as examples/kv does. A codec needs the headers of
/// runtime/perimeter/, which are not installed.

#include <functional>
#include <memory>

namespace lockstep {

class Codec;
struct CodecContext;
namespace io {
struct Endpoint;
}

namespace detail {

/// Creates the codec of one client I/O thread. `advertised` is the address by which clients know the port, or null.
using CodecFactory = std::function<std::unique_ptr<Codec>(const CodecContext& context, const io::Endpoint* advertised)>;

}  // namespace detail
}  // namespace lockstep
