mod members;
mod permission;
mod positions;
mod random;
mod records;
mod topics;
mod world;
