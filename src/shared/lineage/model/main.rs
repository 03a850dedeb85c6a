//! A model check of fencing, recovery decisions and membership changes, using the production
//! decision code (docs/internals/decisions/0007).

mod attempt;
mod evidence;
mod explorer;
#[cfg(test)]
mod preparation;
mod progress;
mod salvage;
mod scenario;
mod symmetry;
#[cfg(test)]
mod tests;
mod wide;
mod world;
