mod model;
mod rules;
mod writes;
