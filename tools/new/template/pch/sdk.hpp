// The build precompiles this header.
#include <lockstep/actor.hpp>
